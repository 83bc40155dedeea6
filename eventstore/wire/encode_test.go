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

func TestBytesAreWrittenInBase64(t *testing.T) {
	t.Parallel()
	value := struct {
		Bytes, Empty, Nil []byte
		Raw               json.RawMessage
		Pointer, Absent   *[]byte
		Omitted           []byte `json:",omitempty"`
		List              [][]byte
	}{Bytes: []byte{0xff}, Empty: []byte{}, Raw: []byte("[ 1 ]"), Pointer: &[]byte{1, 2}, List: [][]byte{{1, 2, 3}, {}}}
	got, err := wire.Append(nil, value)
	require.NoError(t, err)
	require.Equal(t, `{"Bytes":"/w==","Empty":"","Nil":"","Raw":[ 1 ],"Pointer":"AQI=","Absent":null,"List":["AQID",""]}`, string(got)) //nolint:testifylint // white space matters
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
