package archive_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/domain"
	"leat/eventstore/progress"
	"leat/eventstore/wire"
)

// rareEvents are the positions of the events that archiveWithRareEvents puts among its messages.
var rareEvents = map[domain.Position]wire.Event{
	701:  {Kind: "user.created", Data: []byte(`{"user":"eve"}`)},
	1501: {Kind: "replay.started", Data: []byte(`{"id":1}`)}, // the name of republish.started in the first format
	2301: {Kind: "user.created", Data: []byte(`{"user":"bob"}`)},
	2302: {Kind: "channel.altered", Channel: "q", Data: []byte(`{"kind":"queue"}`)},
}

func archiveWithRareEvents(t *testing.T, format archive.Format) (l log, dir string, file archive.File) {
	t.Helper()
	events := make([]wire.Event, 3000)
	for i := range events {
		events[i] = message(fmt.Appendf(nil, `{"order":%d}`, i), wire.ContentJSON, "{}")
		events[i].Messages = []domain.MessageID{domain.MessageID(i + 1)}
	}
	for p, e := range rareEvents {
		events[p-1] = e
	}
	l, dir = logOf(events...), t.TempDir()
	m, err := write(t, l, dir, format)
	require.NoError(t, err)
	return l, dir, m.Files[0]
}

// scanKinds returns the positions of some kinds as a broker finds them, and how many events it has decoded for that.
func scanKinds(t *testing.T, r *archive.Reader, kinds ...domain.Kind) (found []domain.Position, decoded int) {
	t.Helper()
	require.NoError(t, r.Read(t.Context(), func(s *archive.Snapshot) error {
		return s.Scan(&archive.Query{Kinds: kinds}, 1, s.Last, false, func(e *wire.Event) (bool, error) {
			decoded++
			if slices.Contains(kinds, domain.Kind(e.Kind)) {
				found = append(found, e.Position)
			}
			return true, nil
		})
	}))
	return found, decoded
}

// searchKinds is like scanKinds, for a reader without a broker. It checks that each line is the stored one.
func searchKinds(t *testing.T, l log, dir string, kinds ...domain.Kind) (found []domain.Position, decoded int) {
	t.Helper()
	require.NoError(t, archive.Search(t.Context(), dir, archive.Filter{Kinds: kinds}, func(e *wire.Event, line []byte) (bool, error) {
		decoded++
		require.Equal(t, string(l[e.Position-1]), string(line)+"\n")
		if slices.Contains(kinds, domain.Kind(e.Kind)) {
			found = append(found, e.Position)
		}
		return true, nil
	}))
	return found, decoded
}

func TestSearchByKind(t *testing.T) {
	t.Parallel()
	for _, format := range formats {
		t.Run(string(format), func(t *testing.T) {
			t.Parallel()
			l, dir, _ := archiveWithRareEvents(t, format)
			running, err := archive.NewReader(t.Context(), dir) // like a broker's, it stays open while the indexes change
			require.NoError(t, err)
			requireFound := func(why string, readsAll bool) {
				t.Helper()
				kinds := []domain.Kind{"user.created", "republish.started", eventstore.ChannelAltered, eventstore.LogDropped}
				scanned, byScan := scanKinds(t, running, kinds...)
				searched, bySearch := searchKinds(t, l, dir, kinds...)
				require.Equal(t, []domain.Position{701, 1501, 2301, 2302}, scanned, why)
				require.Equal(t, scanned, searched, why)
				if readsAll && format == archive.Parquet { // of NDJSON, only the lines of these kinds are decoded
					require.Equal(t, []int{len(l), len(l)}, []int{byScan, bySearch}, why)
				} else {
					require.Less(t, max(byScan, bySearch), len(l)/10, why)
				}
				require.NoError(t, archive.VerifyIndexes(t.Context(), dir), why)
			}
			addIndexes := func() int {
				_, added, err := archive.AddIndexes(t.Context(), dir, func(_, _ domain.Position) {})
				require.NoError(t, err)
				return added
			}
			requireFound("as written", false)
			require.Zero(t, addIndexes())

			for release, forget := range map[string]func(*index.Index){"1.3.0": (*index.Index).ForgetDetails, "1.13.0": (*index.Index).ForgetKinds} {
				require.NoError(t, archive.EditIndexes(t.Context(), dir, forget, forget))
				requireFound("with the index of "+release, true)
				require.Equal(t, 1, addIndexes())
				requireFound("indexed again", false)

				require.NoError(t, archive.EditIndexes(t.Context(), dir, nil, forget))
				requireFound("with the summary of "+release, false)
				require.Equal(t, 1, addIndexes())
				require.Zero(t, addIndexes())
			}
		})
	}
}

func TestIndexThatHidesAKind(t *testing.T) {
	t.Parallel()
	hide := func(x *index.Index) {
		for i := range x.Blocks {
			x.Blocks[i].Kinds = slices.DeleteFunc(x.Blocks[i].Kinds, func(k domain.Kind) bool { return k == "user.created" })
		}
	}
	// The summary of such an index lacks the kinds of the later blocks.
	keepFirstBlock := func(x *index.Index) {
		kinds := x.Blocks[0].Kinds
		x.ForgetKinds()
		x.Blocks[0].Kinds = kinds
	}
	for name, edits := range map[string][2]func(*index.Index){
		"in the index":             {hide, nil},
		"in the summary":           {nil, hide},
		"in both":                  {hide, hide},
		"behind an older summary":  {hide, (*index.Index).ForgetKinds},
		"before an older index":    {(*index.Index).ForgetKinds, hide},
		"by leaving out of blocks": {keepFirstBlock, (*index.Index).ForgetKinds},
	} {
		_, dir, _ := archiveWithRareEvents(t, archive.NDJSON)
		require.NoError(t, archive.EditIndexes(t.Context(), dir, edits[0], edits[1]))
		require.ErrorContains(t, archive.VerifyIndexes(t.Context(), dir), "was changed", name)
	}

	// Verification passes over the details of another version, so lookups must not believe them.
	l, dir, _ := archiveWithRareEvents(t, archive.NDJSON)
	hideInOtherVersion := func(x *index.Index) {
		hide(x)
		for i := range x.Blocks {
			x.Blocks[i].Version++
		}
	}
	require.NoError(t, archive.EditIndexes(t.Context(), dir, hideInOtherVersion, hideInOtherVersion))
	found, _ := searchKinds(t, l, dir, "user.created")
	require.Equal(t, []domain.Position{701, 2301}, found)
}

func TestSearchForAMessage(t *testing.T) {
	t.Parallel()
	l, naming := scattered()
	for _, format := range formats {
		dir := t.TempDir()
		_, err := write(t, l, dir, format)
		require.NoError(t, err)
		for id := domain.MessageID(2991); id > 0; id -= 170 {
			var visited []domain.Position
			require.NoError(t, archive.Search(t.Context(), dir, archive.Filter{MessageID: id}, func(e *wire.Event, _ []byte) (bool, error) {
				visited = append(visited, e.Position)
				return true, nil
			}))
			require.Subset(t, visited, naming[id])
			if id > 2000 { // the events that follow name earlier messages at random
				require.Less(t, len(visited), len(l)/4)
			}
		}
	}
}

func TestSearchReportsADamagedBlock(t *testing.T) {
	t.Parallel()
	for _, format := range formats {
		_, dir, file := archiveWithRareEvents(t, format)
		var offset int64
		require.NoError(t, archive.EditIndexes(t.Context(), dir, nil, func(x *index.Index) {
			last := slices.IndexFunc(x.Blocks, func(b index.Block) bool { return b.Last >= 2301 })
			offset = x.Chunks[x.Blocks[last].Chunk].Offset
		}))
		data, err := os.ReadFile(filepath.Join(dir, file.Name))
		require.NoError(t, err)
		data[offset+20] ^= 1
		require.NoError(t, os.WriteFile(filepath.Join(dir, file.Name), data, 0o600))

		err = archive.Search(t.Context(), dir, archive.Filter{Kinds: []domain.Kind{"user.created"}}, func(_ *wire.Event, line []byte) (bool, error) {
			require.False(t, bytes.Contains(line, []byte("bob")))
			return true, nil
		})
		damage := new(domain.Error)
		require.ErrorAs(t, err, &damage)
		require.Equal(t, domain.ArchiveDamaged, damage.Code)
		require.Equal(t, file.To+1, damage.First)
	}
}

func TestSearchReportsProgressAndStops(t *testing.T) {
	t.Parallel()
	_, dir, _ := archiveWithRareEvents(t, archive.NDJSON)
	var steps []progress.Step
	ctx, cancel := context.WithCancel(progress.With(t.Context(), func(s progress.Step) { steps = append(steps, s) }))
	search := func(kind domain.Kind) error {
		return archive.Search(ctx, dir, archive.Filter{Kinds: []domain.Kind{kind}}, func(*wire.Event, []byte) (bool, error) { return true, nil })
	}
	require.NoError(t, search(eventstore.LogDropped))
	require.Empty(t, steps, "no file has such events")
	require.NoError(t, search("user.created"))
	require.Equal(t, []progress.Step{{Name: "reading the archive", Total: 1}}, steps)
	cancel()
	require.ErrorIs(t, search("user.created"), context.Canceled)
}
