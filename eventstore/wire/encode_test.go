package wire_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/wire"
)

func TestMapsAreSortedWithTheirRawValues(t *testing.T) {
	t.Parallel()
	values, want := map[string]json.RawMessage{}, ""
	for letter := 'a'; letter <= 'z'; letter++ {
		values[string(letter)] = fmt.Appendf(nil, "[ %d ]", letter)
		want += fmt.Sprintf(`,"%c":[ %d ]`, letter, letter)
	}
	got, err := wire.Append(nil, values)
	require.NoError(t, err)
	require.Equal(t, "{"+want[1:]+"}", string(got))
}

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
