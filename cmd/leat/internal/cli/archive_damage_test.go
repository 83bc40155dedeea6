package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive/archivetest"
)

// Each command shows what the intact files have, and then names the damaged one.
func TestCommandsBesideADamagedFile_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.Leat("channel", "declare", "bills")
	a.Leat("channel", "declare", "again")
	dirs := map[string]string{"ndjson": filepath.Join(a.dir, "lines"), "parquet": filepath.Join(a.dir, "tables")}
	extend := func() {
		for format, dir := range dirs {
			a.Leat("archive", "--to", dir, "--format", format)
		}
	}
	extend()
	later := clitest.Decode[api.PublishResult](t, a.Publishf("orders", `{"payload":"a later order","routingKey":"eve@example.org"}`)).Messages[0].MessageID.String()
	extend()

	flip := func(path string) {
		data := []byte(clitest.ReadFile(t, path))
		at := len(data) / 2
		if filepath.Ext(path) == ".parquet" { // its rows come first; the middle of a small file is the page index, which no search reads
			at = 8
		}
		data[at] ^= 1
		clitest.WriteFile(t, path, string(data))
	}
	for _, dir := range dirs {
		for kind, damage := range map[string]func(path string){
			"flipped":   flip,
			"truncated": func(path string) { require.NoError(t, os.Truncate(path, 100)) },
			"missing":   func(path string) { require.NoError(t, os.Remove(path)) },
			"with its index": func(path string) {
				flip(path)
				flip(path + ".index")
			},
		} {
			m, err := archivetest.Manifest(dir)
			require.NoError(t, err)
			first := m.Files[0]
			damage(filepath.Join(dir, first.Name))
			for _, c := range []struct {
				code  int
				shows string
				args  []string
			}{
				{exitFailed, later, []string{"find", "--key", "eve@example.org"}},
				{exitFailed, "orders", []string{"trace", later}},
				{exitFailed, "", []string{"trace", a.eve}},
				{exitFailed, "a later order", []string{"log"}},
				{exitFailed, "", []string{"reconcile", "orders", "bills"}},
				{exitFailed, "1 message", []string{"republish", "start", "orders", "again", "--dry-run"}},
				{exitOK, "would be erased", []string{"erase", "--id", later, "--id", a.correction, "--dry-run"}},
				{exitDifferent, "other files match", []string{"verify", "--key", a.key, "--checkpoint", a.older}},
			} {
				got := a.Exits(c.code, "", append(c.args, "--archive", dir)...)
				for _, text := range []string{fmt.Sprintf("positions 1 to %d", first.To), first.Name, c.shows} {
					require.Contains(t, got.Out+got.Errs, text, kind, c.args)
				}
				if c.code != exitOK {
					require.Contains(t, got.Errs, "archive_damaged", kind, c.args)
				}
			}
			require.Contains(t, a.Leat("archive", "--to", dir, "--repair"), "repaired 1 of")
			a.verify(exitOK, "", "--archive", dir)
		}
	}

	m, err := archivetest.Manifest(dirs["ndjson"])
	require.NoError(t, err)
	flip(filepath.Join(dirs["ndjson"], m.Files[0].Name+".index"))
	require.Contains(t, a.verify(exitOK, "", "--archive", dirs["ndjson"]), "the index of "+m.Files[0].Name)
	require.Contains(t, a.Leat("archive", "--to", dirs["ndjson"], "--repair"), "repaired 1 of")
}
