package wire_test

import (
	"encoding/json"
	"fmt"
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
