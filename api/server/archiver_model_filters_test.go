package server

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/queries"
)

// filterIndexes returns the names of the indexes that have the filters, and notes their keys.
func (m *archiveModel) filterIndexes() []string {
	m.filters.Location = m.dir
	names, err := m.filters.Note()
	require.NoError(m, err)
	m.merged = m.merged || slices.ContainsFunc(names, archivetest.IsSharedIndex)
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// merge carries out the merges of the last run, which later steps may have overtaken.
func (m *archiveModel) merge() {
	err := m.archiver.follower.Merge(m.Context())
	m.Log("merge:", err)
	if err != nil {
		require.ErrorContains(m, err, "leat archive --index")
	}
}

func (m *archiveModel) damageFilter() {
	if names := m.filterIndexes(); len(names) > 0 {
		name := names[m.random.IntN(len(names))]
		m.Log("damage", name)
		require.NoError(m, os.WriteFile(filepath.Join(m.dir, name), make([]byte, m.random.IntN(2)<<12), 0o600))
	}
}

// compareFilters compares searches with the model, before and after it repairs the filters.
func (m *archiveModel) compareFilters() {
	_, err := m.filters.CheckReplaced()
	require.NoError(m, err)
	m.compareSearches()
	_, _, err = archive.AddIndexes(m.Context(), m.dir, func(_, _ domain.Position) {})
	require.NoError(m, err)
	verified, err := archive.Verify(m.Context(), archive.VerifyConfig{Dir: m.dir})
	require.NoError(m, err)
	require.Empty(m, verified.Unindexed)
	m.filterIndexes()
	require.True(m, m.merged)
	m.compareSearches()
}

func (m *archiveModel) compareSearches() {
	reader, err := archive.NewReader(m.Context(), m.dir)
	require.NoError(m, err)
	for _, x := range m.messages {
		var want []domain.MessageID
		if !x.erased {
			want = []domain.MessageID{x.copied, x.id}
		}
		searches := []queries.FindFilter{{Content: queries.Content{Headers: map[string]string{"of": x.of}}}}
		if x.dedup != "" {
			searches = append(searches, queries.FindFilter{DedupID: x.dedup})
		}
		for _, q := range []*queries.Queries{m.queries, queries.OfArchive(reader)} {
			for _, search := range searches {
				found, err := q.Find(m.Context(), search, nil)
				require.NoError(m, err)
				var got []domain.MessageID
				for _, message := range found.Messages {
					got = append(got, message.ID)
				}
				require.Equal(m, want, got, "%+v", search)
			}
		}
		require.Equal(m, []domain.Position{domain.Position(x.id)}, m.publishedBy("*/"+x.actor()))
	}
}

func (x *modelMessage) actor() string { return "client" + x.body[len("body"):] }

func (m *archiveModel) publishedBy(actor string) (positions []domain.Position) {
	f := queries.EventsFilter{Actor: actor, Kinds: []domain.Kind{eventstore.MessagePublished}, WithArchive: true, AcrossGaps: true}
	for more := true; more; more = f.Cursor != "" {
		page, next, err := m.queries.Events(m.Context(), f)
		require.NoError(m, err)
		for _, e := range page {
			positions = append(positions, e.Position)
		}
		f.Cursor = next
	}
	return positions
}
