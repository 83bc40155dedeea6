package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

func ratesByName(list api.ChannelList) map[string]*api.Rates {
	rates := map[string]*api.Rates{}
	for _, channel := range list.Channels {
		rates[channel.Name] = channel.Rates
	}
	return rates
}

func TestChannelRates(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("events", `{"kind":"exchange","type":"fanout"}`)
	s.declare("trail", `{"kind":"stream"}`)
	s.declare("orders", `{}`)
	s.declare("idle", `{}`)
	s.must(201, "PUT", "/v1/links", `{"source":"events","target":"orders"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"events","target":"trail"}`)
	s.must(201, "POST", "/v1/channels/events/messages", `{"messages":[{"payload":1},{"payload":2},{"payload":3}]}`)
	s.publish("orders", `{"payload":4}`)
	acked := read[api.SettleResult](s.must(200, "POST", "/v1/queues/orders/ack", `{"receipts":["`+s.poll("orders", 4)[0].Receipt+`"]}`))
	s.must(200, "GET", fmt.Sprintf("/v1/stats?wait=1m&minPosition=%d", acked.Position), "")
	_, err := s.pool.Exec(t.Context(), `update leat.channel_minutes m set minute = minute - interval '1 hour' from leat.channels c where c.id = m.channel_id and c.name = 'trail'`)
	require.NoError(t, err)
	published := s.publish("trail", `{"payload":5}`)
	s.must(200, "GET", "/v1/stats?wait=1m&minPosition="+published.String(), "")

	broker, err := client.New(s.url, client.Options{})
	require.NoError(t, err)
	defer broker.Close()
	list, err := broker.ChannelPage(t.Context(), client.ChannelsFilter{Rates: true})
	require.NoError(t, err)
	rates := ratesByName(list)
	seconds := 3 / rates["events"].Incoming
	require.InDelta(t, 90, seconds, 30.001, "the period is the previous minute and this one")
	require.InDelta(t, 4, rates["orders"].Incoming*seconds, 0.001)
	require.InDelta(t, 1, *rates["orders"].Outgoing*seconds, 0.001, "a delivery without an ack does not count")
	require.InDelta(t, 1, rates["trail"].Incoming*seconds, 0.001, "older minutes do not count")
	require.Nil(t, rates["events"].Outgoing)
	require.Nil(t, rates["trail"].Outgoing)
	require.Equal(t, &api.Rates{Outgoing: new(0.0)}, rates["idle"])
	require.NotContains(t, string(s.must(200, "GET", "/v1/channels?limit=9", "").body), `"rates"`)
}

func TestChannelRatesNeedTheRightToRead(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	for _, name := range []string{"orders", "mails", "secret"} {
		admin.declare(name, `{}`)
	}
	shop := admin.user("shop", "application", may("orders", "read"), may("mails", "publish"))
	require.Equal(t, map[string]*api.Rates{"orders": {Outgoing: new(0.0)}, "mails": nil},
		ratesByName(read[api.ChannelList](shop.must(200, "GET", "/v1/channels?rates=true", ""))))
	require.Equal(t, map[string]*api.Rates{"mails": nil},
		ratesByName(read[api.ChannelList](shop.must(200, "GET", "/v1/channels?rates=true&search=mails", ""))))
}

func TestChannelRatesOfStaleStatistics(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("orders", `{}`)
	s.awaitProjections() // the broker registers its projections after it has started
	s.must(200, "POST", "/v1/projections/statistics/stop", "")
	s.publish("orders", `{"payload":1}`)
	_, err := s.pool.Exec(t.Context(), `set local session_replication_role = replica; update leat.events set at = at - interval '2 minutes'`)
	require.NoError(t, err)
	require.Equal(t, map[string]*api.Rates{"orders": nil}, ratesByName(read[api.ChannelList](s.must(200, "GET", "/v1/channels?rates=true", ""))))
}
