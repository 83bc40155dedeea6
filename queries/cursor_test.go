package queries_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/fuzztest"
	"leat/queries"
)

// A query accepts only cursors that an earlier response contained.
func FuzzCursor(f *testing.F) {
	for _, seed := range []string{
		"", "MS4x", "MS4w", "MS4tMQ", "MS4x==", "MS4xIA", "MS4rMQ", "MS4wMQ", "MS45MjIzMzcyMDM2ODU0Nzc1ODA3", "MS45MjIzMzcyMDM2ODU0Nzc1ODA4",
		"MQ", "Mi4x", "17", "\x00", "\xff", "MS4x\n", "MS5",
	} {
		f.Add(seed)
	}
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, text string) {
		canonical, err := queries.Cursor(text)
		if err != nil {
			require.Equal(t, domain.InvalidField, code(err))
			return
		}
		require.Equal(t, text, canonical)
	}))
}
