package cli

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive"
)

// A forged archive index can have a valid checksum and still hide events from leat trace, so verification compares each
// index with the events in its archive file.
func TestForgedIndex(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	for _, format := range []string{"ndjson", "parquet"} {
		dir := filepath.Join(a.dir, format)
		a.Leat("archive", "--to", dir, "--format", format)
		a.Leat("verify", "--archive", dir)
		manifest := filepath.Join(dir, "manifest.json")
		var m archive.Manifest
		require.NoError(t, json.Unmarshal([]byte(clitest.ReadFile(t, manifest)), &m))
		f := &m.Files[0]
		empty := zstd.EncodeTo(nil, []byte("{}"))
		sum := sha256.Sum256(slices.Concat([]byte("leat-index-1"), f.SHA256[:], empty))
		forged := slices.Concat(sum[:16], empty)
		f.Index = base64.StdEncoding.EncodeToString(forged)
		withSummary, err := json.Marshal(m)
		require.NoError(t, err)

		index := filepath.Join(dir, f.Name+".index")
		for file, content := range map[string][]byte{index: forged, manifest: withSummary} {
			require.NoError(t, os.WriteFile(file, content, 0o600))
			require.Contains(t, a.Exits(exitDifferent, "", "verify", "--archive", dir).Errs, "traces can miss events", file)
			require.NoError(t, os.Remove(index))
			a.Leat("archive", "--to", dir, "--index")
			a.Leat("verify", "--archive", dir)
		}
	}
}
