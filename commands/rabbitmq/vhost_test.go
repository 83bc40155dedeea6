package rabbitmq_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/eventstore/spec"
)

func TestAddressesNeverCollide(t *testing.T) {
	t.Parallel()
	words := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "exchange", "@queue", "@exchange", "@queue:a", "@queue-escaped", " ", "%20", "\u00a0", "%C2%A0", "", strings.Repeat("x", 84)}), 1, 3)
	vhosts := rapid.SampledFrom([]string{"/", "a", "a.a", "a.@queue"})
	rapid.Check(t, func(t *rapid.T) {
		holders, channels := rabbitmq.Holders{}, map[rabbitmq.Address]string{}
		for range 200 {
			at := rabbitmq.Address{VHost: vhosts.Draw(t, "vhost"), Name: strings.Join(words.Draw(t, "name"), "."), Exchange: rapid.Bool().Draw(t, "exchange")}
			if at.Name == "" {
				continue
			}
			name, exists := holders.Resolve(at)
			require.True(t, eventstore.IsName(name), name)
			require.Equal(t, channels[at] != "", exists)
			require.Equal(t, exists, holders[name].Live, name)
			require.Equal(t, at, rabbitmq.AddressOf(at.VHost, name, at.Exchange))
			channels[at], holders[name] = name, rabbitmq.Holder{VHost: at.VHost, Exchange: at.Exchange, Live: true}
		}
	})
}

func TestDeclaredVHostsReserveTheirPrefix(t *testing.T) {
	t.Parallel()
	holders := rabbitmq.Holders{"shop.old": {VHost: "/", Live: true}, "shop.gone": {VHost: "/"}}
	holders.Reserve(slices.Values([]string{"/", "shop", "shop.eu"}))
	for at, want := range map[rabbitmq.Address]string{
		{VHost: "/", Name: "shop.new"}:             "shop.new.@queue",
		{VHost: "/", Name: "shop", Exchange: true}: "shop.@exchange",
		{VHost: "shop", Name: "eu.new"}:            "shop.eu.new.@queue:shop",
		{VHost: "shop.eu", Name: "new"}:            "shop.eu.new",
		{VHost: "shop", Name: "new"}:               "shop.new",
		{VHost: "/", Name: "shop"}:                 "shop",
		{VHost: "/", Name: "shops.new"}:            "shops.new",
		{VHost: "/", Name: "/.new"}:                "/.new",
		{VHost: "/", Name: "shop.old"}:             "shop.old",
		{VHost: "/", Name: "shop.gone"}:            "shop.gone",
	} {
		name, _ := holders.Resolve(at)
		require.Equal(t, want, name, at)
	}
	made, _, err := rabbitmq.Convert([]byte(`{"vhosts": [{"name": "shop"}], "queues": [{"name": "shop.q", "vhost": "/"}, {"name": "q", "vhost": "shop"}]}`), "")
	require.NoError(t, err)
	require.Equal(t, "shop", made.Channels["shop.q"].AMQP.VHost)
	require.Equal(t, "/", made.Channels["shop.q.@queue"].AMQP.VHost)
}

func TestPolicyPrecedence(t *testing.T) {
	t.Parallel()
	v, err := rabbitmq.NewVHost("/", spec.VHostSpec{Policies: map[string]spec.VHostPolicy{
		"all":   {Pattern: `^(?!amq\.)`, Definition: []byte(`{"max-length-bytes": 5}`)},
		"top":   {Pattern: "^top", Priority: 1, Definition: []byte(`{"dead-letter-exchange": "dlx", "overflow": "reject-publish"}`)},
		"slow":  {Pattern: "^slow", Priority: 1, Definition: []byte(`{"consumer-timeout": 60000}`)},
		"limit": {Pattern: "^limit", Priority: 1, Definition: []byte(`{"delivery-limit": 1}`)},
	}})
	require.NoError(t, err)
	queue := func(name, arguments string) rabbitmq.Translation {
		return v.Translate(rabbitmq.Declaration{Address: rabbitmq.Address{VHost: "/", Name: name}, Arguments: rabbitmq.ParseArguments([]byte(arguments))})
	}
	require.Empty(t, queue("amq.gen", `{}`).Policy)
	require.EqualValues(t, 5, *queue("q", `{"x-max-length-bytes": 9}`).Settings.Limit.Bytes)
	require.EqualValues(t, 2, *queue("q", `{"x-max-length-bytes": 2}`).Settings.Limit.Bytes)
	require.EqualValues(t, 5, *queue("q", `{"x-max-length-bytes": 2, "x-queue-type": "stream"}`).Settings.Retention.Bytes)
	require.Nil(t, queue("top", `{}`).Settings.Limit.Bytes)
	require.Equal(t, "own", queue("top", `{"x-dead-letter-exchange": "own"}`).Fallback.Name)
	require.Equal(t, "reject", *queue("top", `{"x-overflow": "drop-head", "x-queue-type": "quorum"}`).Settings.Limit.Overflow)
	require.Equal(t, "all", queue("limit", `{}`).Policy)
	require.Equal(t, 2, *queue("limit", `{"x-queue-type": "quorum", "x-delivery-limit": -1}`).Settings.MaxDeliveries)
	for value, want := range map[string]time.Duration{"null": time.Minute, "90000": time.Minute, "2000": 2 * time.Second, "1": 100 * time.Millisecond, "0": 0} {
		require.EqualValues(t, want, *queue("slow", `{"x-consumer-timeout": `+value+`}`).Settings.ProcessingTimeout, value)
	}
	require.Zero(t, *queue("q", `{"x-consumer-timeout": 9223372036854775807}`).Settings.ProcessingTimeout)
	_, _, invalid := rabbitmq.Queue("/", map[string]any{"x-consumer-timeout": "soon"})
	require.Nil(t, invalid, "RabbitMQ accepts any value")
}

func TestImportNeverWidensRights(t *testing.T) {
	t.Parallel()
	made, report, err := rabbitmq.Convert([]byte(`{"users": [{"name": "u"}],
		"permissions": [{"user": "u", "vhost": "/", "configure": "(", "write": "^a|b", "read": ""}],
		"topic_permissions": [{"user": "u", "vhost": "/", "exchange": "amq.topic", "write": "^mine", "read": ""}]}`), "")
	require.NoError(t, err)
	require.Len(t, report.Notes, 3)
	require.Nil(t, made.Channels, "pruning keeps them")
	v, err := rabbitmq.NewVHost("/", made.VHosts["/"])
	require.NoError(t, err)
	for name, want := range map[string]bool{"a": true, "xb": true, "xa": false, "amq.topic": false} {
		require.Equal(t, want, v.Permits("u", rabbitmq.Write, name), name)
		require.False(t, v.Permits("u", rabbitmq.Read, name) || v.Permits("u", rabbitmq.Configure, name), name)
	}
}
