package rabbitmq_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	yaml "go.yaml.in/yaml/v4"

	"leat/api"
	"leat/commands/rabbitmq"
)

// The test's RabbitMQ definitions file uses every feature that has an equivalent in Leat, and many that have none.
func TestConvert(t *testing.T) {
	t.Parallel()
	read := func(name string) []byte {
		text, err := os.ReadFile("testdata/" + name)
		require.NoError(t, err)
		return text
	}
	made, report, err := rabbitmq.Convert(read("definitions.json"), "")
	require.NoError(t, err)
	text, err := api.Marshal(made)
	require.NoError(t, err)
	var got, want any
	require.NoError(t, yaml.Load(text, &got))
	require.NoError(t, yaml.Load(read("configuration.yml"), &want))
	require.Equal(t, want, got, "%s", text)
	require.Equal(t, strings.TrimSpace(string(read("notes.txt"))), strings.Join(report.Notes, "\n"))
	require.Equal(t, []string{"exchange spread", "binding spread -> jobs"}, report.LeftOut)

	for _, wrong := range []string{"", "[]", "{}", `{"queues":{}}`} {
		_, _, err := rabbitmq.Convert([]byte(wrong), "")
		require.Error(t, err)
	}
}

// A RabbitMQ export of a single virtual host names that host only in a top-level field, or not at all. Importing it
// must not silently apply its policies to the queues of the default virtual host "/".
func TestImportOfOneVHost(t *testing.T) {
	t.Parallel()
	const objects = `"policies": [{"name": "bounded", "pattern": ".*", "definition": {"max-length": 1000}}], "queues": [{"name": "orders"}],
		"bindings": [{"source": "amq.direct", "destination": "orders", "destination_type": "queue"}]}`
	const named = `{"original_vhost_name": "shop", "metadata": {"default_queue_type": "quorum"}, ` + objects
	for into, vhost := range map[string]string{"": "shop", "store": "store"} {
		made, report, err := rabbitmq.Import([]byte(named), into, api.Configuration{})
		require.NoError(t, err)
		require.Zero(t, report)
		require.Len(t, made.VHosts, 1)
		require.Contains(t, made.VHosts[vhost].Policies, "bounded")
		require.Equal(t, "quorum", made.VHosts[vhost].DefaultQueueType)
		require.JSONEq(t, `{"x-queue-type": "quorum"}`, string(made.Channels[vhost+".orders"].AMQP.Arguments))
		require.Equal(t, vhost+".orders", made.Links[0].Target)
	}
	_, report, err := rabbitmq.Convert([]byte("{"+objects), "")
	require.NoError(t, err)
	require.Len(t, report.Notes, 1)
	require.Contains(t, report.Notes[0], "without a virtual host: go into /")
}

func TestImportNamesWhatItLeavesOut(t *testing.T) {
	t.Parallel()
	const queue, binding = `"queues": [{"name": "q"}], `, `"bindings": [{"source": "amq.match", "destination": "q", "destination_type": "queue"`
	for definitions, want := range map[string][]string{
		queue + binding + `}]`: nil,
		queue + binding + `, "arguments": {"x-match": "most"}}]`: {"binding amq.match -> q"},
		binding + `}]`: {"binding amq.match -> q"},
		`"queues": [{"name": "q", "vhost": "a"}, {"name": "q", "vhost": "b"}]`:                                              nil,
		`"exchanges": [{"name": "e", "vhost": "a", "type": "topic"}, {"name": "e", "vhost": "b", "type": "direct"}]`:        {"exchange e in b"},
		`"queues": [{"name": "q", "arguments": {"x-cache-size": 1}}], "parameters": [{"component": "shovel", "name": "s"}]`: nil,
	} {
		_, report, err := rabbitmq.Import([]byte("{"+definitions+"}"), "shop", api.Configuration{})
		require.NoError(t, err)
		require.Equal(t, want, report.LeftOut, definitions)
	}
	_, report, err := rabbitmq.Convert([]byte(`{"queues": [{"name": "`+strings.Repeat("q", 300)+`"}]}`), "")
	require.NoError(t, err)
	require.Len(t, report.LeftOut, 1)
}

func TestImportKeepsUsersDisabled(t *testing.T) {
	t.Parallel()
	made, _, err := rabbitmq.Convert([]byte(`{"queues": [], "users": [{"name": "ann", "tags": ["administrator"], "disabled": true}, {"name": "bob"}]}`), "")
	require.NoError(t, err)
	require.Equal(t, map[string]api.UserSettings{"ann": {Role: "admin", Disabled: new(true)}, "bob": {}}, made.Users)
}

func TestConvertDeclaresEmptyVHosts(t *testing.T) {
	t.Parallel()
	const queues = `"queues": [{"name": "q", "vhost": "shop"}]}`
	made, _, err := rabbitmq.Convert([]byte(`{"vhosts": [{"name": "/"}, {"name": "shop"}], `+queues), "")
	require.NoError(t, err)
	require.Nil(t, made.VHosts, "an operator can apply the file")

	made, _, err = rabbitmq.Convert([]byte(`{"vhosts": [{"name": "shop"}, {"name": "chat"}], `+queues), "")
	require.NoError(t, err)
	require.Contains(t, made.VHosts, "chat", "beside a declared virtual host, its clients would be refused")

	made, _, err = rabbitmq.Convert([]byte(`{"users": []}`), "")
	require.NoError(t, err)
	require.NotNil(t, made.VHosts, "a file without any section would be refused as empty")
}
