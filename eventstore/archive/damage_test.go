package archive_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// damaged is a single-file archive for tests to corrupt.
type damaged struct {
	t              *testing.T
	dir            string
	file, manifest string // paths of the event file and the manifest
	data, text     []byte // original contents of the event file and of the manifest
	name           string
	lines          log
}

func toDamage(t *testing.T, format archive.Format) *damaged {
	t.Helper()
	var events []wire.Event
	for i := range 300 {
		e := message(fmt.Appendf(nil, `{"order":%d}`, i), wire.ContentJSON, fmt.Sprintf(`{"n":"%x"}`, sha256.Sum256([]byte{byte(i)})))
		e.RoutingKey = new(fmt.Sprint("k.", i%7))
		events = append(events, e, wire.Event{Kind: string(eventstore.MessageAcked), Messages: []domain.MessageID{domain.MessageID(i + 1)}})
	}
	d := &damaged{t: t, dir: t.TempDir(), lines: logOf(events...)}
	m, err := write(t, d.lines, d.dir, format)
	require.NoError(t, err)
	d.name = m.Files[0].Name
	d.file, d.manifest = filepath.Join(d.dir, d.name), filepath.Join(d.dir, "manifest.json")
	d.data, err = os.ReadFile(d.file)
	require.NoError(t, err)
	d.text, err = os.ReadFile(d.manifest)
	require.NoError(t, err)
	return d
}

func (d *damaged) put(data, text []byte) {
	d.t.Helper()
	require.NoError(d.t, os.WriteFile(d.file, data, 0o600))
	require.NoError(d.t, os.WriteFile(d.manifest, text, 0o600))
}

// matching returns a manifest forged to match the changed file.
func (d *damaged) matching(data []byte) []byte {
	d.t.Helper()
	var m archive.Manifest
	require.NoError(d.t, json.Unmarshal(d.text, &m))
	m.Files[0].SHA256, m.Files[0].Size = sha256.Sum256(data), int64(len(data))
	text, err := json.Marshal(m)
	require.NoError(d.t, err)
	return text
}

// places returns a sample of the offsets from 0 to n, including both ends.
func places(n int) (list []int) {
	for i := 0; i < n-12; i += 1 + n/80 {
		list = append(list, i)
	}
	for i := max(0, n-12); i <= n; i++ {
		list = append(list, i)
	}
	return list
}

func flipped(data []byte, at int) []byte {
	bad := bytes.Clone(data)
	bad[at%len(bad)] ^= 0x21
	return bad
}

// G8: a file that was truncated or changed anywhere is rejected with an error that names it, and none of its events is
// read.
func TestG8ArchiveDamagedAnywhere(t *testing.T) {
	t.Parallel()
	for _, format := range formats {
		d := toDamage(t, format)
		var all [][]byte
		for _, at := range places(len(d.data) - 1) {
			all = append(all, d.data[:at], flipped(d.data, at))
		}
		all = append(all, append(bytes.Clone(d.data), 0), append(bytes.Clone(d.data), d.data...))
		for _, bad := range all {
			d.put(bad, d.text)
			lines, err := read(t, d.dir)
			require.ErrorContains(t, err, d.name)
			require.Empty(t, lines)
		}
		require.NoError(t, os.Remove(d.file))
		_, err := read(t, d.dir)
		require.ErrorContains(t, err, d.name)
	}
}

// G8: a truncated file is not accepted as complete even if the manifest was forged to match, and a malformed file does
// no harm.
func TestG8ArchiveCutWithItsManifest(t *testing.T) {
	t.Parallel()
	for _, format := range formats {
		d := toDamage(t, format)
		for _, at := range places(len(d.data) - 1) {
			d.put(d.data[:at], d.matching(d.data[:at]))
			_, err := read(t, d.dir)
			require.ErrorContains(t, err, d.name)

			bad := flipped(d.data, at)
			d.put(bad, d.matching(bad))
			if lines, err := read(t, d.dir); err == nil {
				require.Len(t, lines, len(d.lines)) // only the count is checked, because the corruption may have changed the content
			}
		}
	}
}

// G8: with a truncated or changed manifest, the archive is either rejected or read in full, never silently read in
// part.
func TestG8ArchiveManifestDamaged(t *testing.T) {
	t.Parallel()
	for _, format := range formats {
		d := toDamage(t, format)
		refused := 0
		for _, at := range places(len(d.text) - 1) {
			for _, text := range [][]byte{d.text[:at], flipped(d.text, at)} {
				d.put(d.data, text)
				lines, err := read(t, d.dir)
				if err == nil {
					equalLogs(t, d.lines, lines)
					continue
				}
				refused++
			}
		}
		require.Greater(t, refused, 50)
	}
}
