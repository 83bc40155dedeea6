package archive_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// scattered returns a log whose ack and purge events refer to random earlier messages, and a map from each message ID
// to the positions of the events that refer to it.
func scattered() (log, map[domain.MessageID][]domain.Position) {
	random := rand.New(rand.NewPCG(1, 2))
	events, naming := make([]wire.Event, 3000), map[domain.MessageID][]domain.Position{}
	for i := range events {
		id := domain.MessageID(i + 1)
		e := wire.Event{Kind: "message.published", Channel: "q", Messages: []domain.MessageID{id}}
		e.Content = wire.NewContent(fmt.Appendf(nil, `"secret %d"`, random.Int()), wire.ContentJSON, []byte("{}"))
		if other := domain.MessageID(1 + random.IntN(i+1)); i%50 == 49 {
			e = wire.Event{Kind: "message.purged", Channel: "q", Ranges: [][2]domain.MessageID{{other, other}}}
			id = other
		} else if i%10 == 9 {
			e, id = wire.Event{Kind: "message.acked", Channel: "q", Messages: []domain.MessageID{other}}, other
		}
		events[i], naming[id] = e, append(naming[id], domain.Position(i+1))
	}
	return logOf(events...), naming
}

func lookUp(t *testing.T, dir string, ids ...domain.MessageID) (found map[domain.MessageID][]domain.Position, read int64, err error) {
	t.Helper()
	r, err := archive.NewReader(t.Context(), dir)
	require.NoError(t, err)
	found = map[domain.MessageID][]domain.Position{}
	err = r.Read(t.Context(), func(s *archive.Snapshot) error {
		for _, id := range ids {
			err := s.Naming([]domain.MessageID{id}, s.Last, func(id domain.MessageID, e *wire.Event) bool {
				found[id] = append(found[id], e.Position)
				return true
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	return found, r.BytesRead(), err
}

func TestIndex(t *testing.T) {
	t.Parallel()
	l, naming := scattered()
	var ids []domain.MessageID
	want := map[domain.MessageID][]domain.Position{}
	for id := domain.MessageID(2991); id > 0; id -= 70 {
		ids, want[id] = append(ids, id), naming[id]
	}
	for _, format := range formats {
		t.Run(string(format), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			m, err := write(t, l, dir, format)
			require.NoError(t, err)
			file := filepath.Join(dir, m.Files[0].Name)
			requireFound := func(why string) {
				t.Helper()
				found, _, err := lookUp(t, dir, ids...)
				require.NoError(t, err, why)
				require.Equal(t, want, found, why)
			}
			requireFound("with its index")
			_, read, err := lookUp(t, dir, ids[0])
			require.NoError(t, err)
			require.Less(t, read, m.Files[0].Size/2)

			index, err := os.ReadFile(file + ".index")
			require.NoError(t, err)
			text, err := zstd.DecodeTo(nil, index[16:])
			require.NoError(t, err)
			require.Contains(t, string(text), `"channels":["q"]`)
			require.NotContains(t, string(text), "secret")

			other := t.TempDir()
			_, err = write(t, slices.Concat(l[:2999], logOf(make([]wire.Event, 3000)...)[2999:]), other, format)
			require.NoError(t, err)
			stale, err := os.ReadFile(filepath.Join(other, m.Files[0].Name+".index"))
			require.NoError(t, err)
			flipped := bytes.Clone(index)
			flipped[len(index)/2] ^= 1
			for why, wrong := range map[string][]byte{"stale": stale, "damaged": flipped, "cut": index[:len(index)-1], "empty": nil} {
				require.NoError(t, os.WriteFile(file+".index", wrong, 0o600))
				requireFound(why)
			}
			_, added, err := archive.AddIndexes(t.Context(), dir, func(_, _ domain.Position) {})
			require.NoError(t, err)
			require.Equal(t, 1, added)

			// The reader does not allocate whatever size the manifest states.
			manifest := filepath.Join(dir, "manifest.json")
			text, err = os.ReadFile(manifest)
			require.NoError(t, err)
			for _, size := range []int64{1 << 60, m.Files[0].Size + 1, 1, -1} {
				edited := bytes.Replace(text, fmt.Appendf(nil, `"size": %d`, m.Files[0].Size), fmt.Appendf(nil, `"size": %d`, size), 1)
				require.NoError(t, os.WriteFile(manifest, edited, 0o600))
				_, _, err = lookUp(t, dir, ids[0])
				require.ErrorContains(t, err, m.Files[0].Name+" is not what was archived", size)
			}
			require.NoError(t, os.WriteFile(manifest, text, 0o600))

			// An index does not hide damage of its file.
			data, err := os.ReadFile(file)
			require.NoError(t, err)
			data[len(data)/3] ^= 1
			require.NoError(t, os.WriteFile(file, data, 0o600))
			all := make([]domain.MessageID, 100)
			for i := range all {
				all[i] = domain.MessageID(30*i + 1)
			}
			_, _, err = lookUp(t, dir, all...)
			require.ErrorContains(t, err, m.Files[0].Name+" is not what was archived")
		})
	}
}

// Earlier releases wrote a file as one frame, without an index.
func TestIndexOfOneFrame(t *testing.T) {
	t.Parallel()
	l, naming := scattered()
	dir := t.TempDir()
	m, err := write(t, l, dir, archive.NDJSON)
	require.NoError(t, err)
	f, data := &m.Files[0], zstd.EncodeTo(nil, bytes.Join(l, nil))
	f.Size, f.SHA256 = int64(len(data)), sha256.Sum256(data) // a new checksum also invalidates the index summary in the manifest
	text, err := json.Marshal(m)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "manifest.json"), text, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, f.Name), data, 0o600))
	require.NoError(t, os.Remove(filepath.Join(dir, f.Name+".index")))
	for range 2 {
		found, _, err := lookUp(t, dir, 2001, 1, 1001)
		require.NoError(t, err)
		require.Equal(t, map[domain.MessageID][]domain.Position{1: naming[1], 1001: naming[1001], 2001: naming[2001]}, found)
		_, _, err = archive.AddIndexes(t.Context(), dir, func(_, _ domain.Position) {})
		require.NoError(t, err)
		require.FileExists(t, filepath.Join(dir, f.Name+".index"))
	}
}

// A run may end after it has added an erasure to the archive, and before it has rewritten the file of the message.
func TestErasuresThatAnArchiveHasNotApplied(t *testing.T) {
	t.Parallel()
	l, dir := logOf(wire.Event{Kind: "message.erased", Messages: []domain.MessageID{1}}, wire.Event{Kind: "message.erased", Messages: []domain.MessageID{2}}), t.TempDir()
	m, err := write(t, l, dir, archive.NDJSON)
	require.NoError(t, err)
	m.Erased, m.Erasing = 1, []domain.MessageID{3}
	text, err := json.Marshal(m)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "manifest.json"), text, 0o600))
	r, err := archive.NewReader(t.Context(), dir)
	require.NoError(t, err)
	c, err := r.Compare(t.Context(), log{})
	require.NoError(t, err)
	require.Equal(t, archive.Comparison{Erased: map[domain.MessageID]bool{2: true, 3: true}}, c)
}

// A broker's reader lives as long as the broker, so it must not collect the indexes of the whole archive.
func TestReaderKeepsIndexes(t *testing.T) {
	t.Parallel()
	l, _ := scattered()
	dir := t.TempDir()
	_, err := write(t, l, dir, archive.NDJSON)
	require.NoError(t, err)
	r, err := archive.NewReader(t.Context(), dir)
	require.NoError(t, err)
	require.NoError(t, r.Read(t.Context(), func(*archive.Snapshot) error { return nil }))
	require.Zero(t, r.BytesRead(), "only a lookup loads an index")
	var read [2]int64
	for i := range read {
		require.NoError(t, r.Read(t.Context(), func(s *archive.Snapshot) error {
			_, err := s.Event(1)
			return err
		}))
		read[i] = r.BytesRead()
	}
	require.Equal(t, read[0], read[1])
}
