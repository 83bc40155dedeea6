package codec_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api/amqp/internal/codec"
	"leat/migrations/fuzztest"
)

// A table that can be read survives writing and reading unchanged.
func FuzzTable(f *testing.F) {
	nested := codec.Table{{Name: "a", Value: []any{codec.Table{{Name: "b", Value: []any{nil, "c"}}}}}}
	for _, table := range []codec.Table{everything, nested} {
		list, err := (&codec.Properties{Headers: table}).Append(nil)
		require.NoError(f, err)
		f.Add(list[6:]) // skip the flags and the length
	}
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, fields []byte) {
		table, err := codec.ReadFields(fields)
		if err != nil || table == nil {
			return
		}
		written, err := (&codec.Properties{Headers: table}).Append(nil)
		require.NoError(t, err)
		require.Len(t, written[6:], len(fields))
		read, err := codec.ReadProperties(written)
		require.NoError(t, err)
		again, err := read.Append(nil)
		require.NoError(t, err)
		require.Equal(t, written, again)
	}))
}
