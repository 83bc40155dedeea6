package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestListOfPausedChannels(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("bills", `{"policy":{"paused":"the bank is down"}}`)
	s.declare("mails", `{"policy":{"paused":"for a moment"}}`)
	s.must(200, "PATCH", "/v1/channels/mails", `{"policy":{"paused":""}}`)
	for _, stream := range []string{"prices", "trail"} {
		s.declare(stream, `{"kind":"stream"}`)
		s.must(201, "PUT", "/v1/streams/"+stream+"/points/a", `{}`)
		s.must(201, "PUT", "/v1/streams/"+stream+"/points/b", `{}`)
	}
	s.must(200, "PATCH", "/v1/streams/prices/points/b", `{"paused":"migration"}`)

	list := read[api.ChannelList](s.must(200, "GET", "/v1/channels?paused=true", ""))
	require.EqualValues(t, 2, *list.Total)
	require.Equal(t, "the bank is down", list.Channels[0].Policy.Paused)
	require.Equal(t, "prices", list.Channels[1].Name)
	require.EqualValues(t, 1, list.Channels[1].Stream.PausedPoints)
	require.Len(t, read[api.ChannelList](s.must(200, "GET", "/v1/channels?paused=true&search=BILL", "")).Channels, 1)
	require.Len(t, read[api.ChannelList](s.must(200, "GET", "/v1/channels?paused=false", "")).Channels, 4)
}
