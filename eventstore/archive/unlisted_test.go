package archive_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/wire"
)

// A run deletes an unlisted file only if the log or the listed files have each of its events.
func TestUnlistedFileWithTheOnlyCopyStays(t *testing.T) {
	t.Parallel()
	events := slices.Repeat([]wire.Event{{Kind: "access.denied"}}, 7)
	original := logOf(events...)
	events[4].At = time.Unix(1_800_000_000, 0).UTC()
	diverged := logOf(events...) // as a clone, or an earlier copy that has gone on unnoticed
	const garbled = "it is damaged, and a listed file has its range"

	for name, c := range map[string]struct {
		listed, log log
		stays       bool
	}{
		"the log has its events":         {original[:3], original, false},
		"a listed file has its events":   {original, original[:3], false},
		"the log ends before them":       {original[:3], original[:4], true},
		"the log has a gap":              {original[:3], slices.Concat(original[:4], original[5:]), true},
		"the log has other events":       {original[:3], diverged, true},
		"a listed file has other events": {diverged, diverged, true},
		garbled:                          {diverged, diverged, false},
	} {
		for _, format := range formats {
			t.Run(name+"/"+string(format), func(t *testing.T) {
				t.Parallel()
				dir, elsewhere := t.TempDir(), t.TempDir()
				_, err := write(t, c.listed, dir, archive.NDJSON)
				require.NoError(t, err)
				m, err := write(t, original[:6], elsewhere, format)
				require.NoError(t, err)
				unlisted := filepath.Join(dir, m.Files[0].Name)
				require.NoError(t, os.Rename(filepath.Join(elsewhere, m.Files[0].Name), unlisted))
				if name == garbled {
					require.NoError(t, os.Truncate(unlisted, m.Files[0].Size-1))
				}

				_, err = write(t, c.log, dir, archive.NDJSON)
				if c.stays {
					require.FileExists(t, unlisted)
					require.ErrorContains(t, err, "does not list "+unlisted)
				} else {
					require.NoError(t, err)
					require.NoFileExists(t, unlisted)
				}
			})
		}
	}
}
