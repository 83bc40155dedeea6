package wire_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/wire"
)

// A payload at the decoders' limit of depth must not make the frame around it unreadable.
func TestDeepPayloadsFitIntoFrames(t *testing.T) {
	t.Parallel()
	for _, depth := range []int{9000, 9997, 9998, 10_000, 10_001} {
		payload := []byte(strings.Repeat("[", depth) + strings.Repeat("]", depth))
		sent := map[string][]wire.Content{"deliveries": {wire.NewContent(payload, wire.ContentJSON, nil)}}
		frame, err := wire.Append(nil, sent)
		require.NoError(t, err, depth)
		var got map[string][]wire.Content
		require.NoError(t, json.Unmarshal(frame, &got), depth)
		require.Equal(t, payload, got["deliveries"][0].Bytes(), depth)
	}
}
