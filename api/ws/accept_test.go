package ws_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/ws"
)

// Frames arrive complete, whatever their length is compared to the buffers.
func TestFramesOfAnyLength(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{})
	c := s.dial("/s")
	c.expect(api.FrameSubscribed)
	send := func(n int) {
		payload := `"` + strings.Repeat("x", n) + `"`
		s.stream.Publish(payload)
		require.Equal(t, payload, string(c.messages(1)[0].Payload))
	}
	for n := 200; n < 500; n++ { // with the frame's overhead, these sizes straddle 512 bytes
		send(n)
	}
	for n := 65000; n < 66000; n += 100 {
		send(n)
	}
}
