package archive_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
)

// filtered is the archive of a lateLog.
type filtered struct {
	*testing.T
	*lateLog
	archivetest.Filters
}

func newFiltered(t *testing.T, files int) *filtered {
	t.Helper()
	l, dir, _ := lateArchive(t, files, 3)
	return &filtered{t, l, archivetest.Filters{Location: dir}}
}

func (a *filtered) indexes() []string {
	names, err := a.Note()
	require.NoError(a, err)
	return names
}

func (a *filtered) addIndexes() int {
	_, added, err := archive.AddIndexes(a.Context(), a.Location, func(_, _ domain.Position) {})
	require.NoError(a, err)
	return added
}

// filesWith returns how many filters allow the header value of a message.
func (a *filtered) filesWith(id domain.MessageID) int {
	names, err := a.Candidates(id.String())
	require.NoError(a, err)
	return len(names)
}

func (a *filtered) erase(id domain.MessageID) {
	a.indexes()
	_, err := archive.Downloads{}.Follow(a.Context(), a.lateLog, a.Location, archive.Selection{MessageIDs: []domain.MessageID{id}})
	require.NoError(a, err)
}

// requireClean checks that the indexes fit the files, and that nothing remains of a replaced file.
func (a *filtered) requireClean() {
	require.NoError(a, archive.VerifyIndexes(a.Context(), a.Location))
	replaced, err := a.CheckReplaced()
	require.NoError(a, err)
	require.Positive(a, replaced)
	m, err := archivetest.Manifest(a.Location)
	require.NoError(a, err)
	known := append(a.indexes(), "manifest.json")
	for _, f := range m.Files {
		known = append(known, f.Name, f.Name+".index")
	}
	entries, err := os.ReadDir(a.Location)
	require.NoError(a, err)
	for _, entry := range entries {
		require.Contains(a, known, entry.Name())
	}
}

func TestErasureRewritesNoSharedIndex(t *testing.T) {
	t.Parallel()
	a := newFiltered(t, 10)
	require.Zero(t, a.addIndexes())
	require.Len(t, a.indexes(), 1)
	shared := filepath.Join(a.Location, a.indexes()[0])
	before, err := os.ReadFile(shared)
	require.NoError(t, err)
	erased, kept := a.order(4, 1), a.order(4, 2)
	require.Equal(t, 1, a.filesWith(erased))

	a.erase(erased)
	after, err := os.ReadFile(shared)
	require.NoError(t, err)
	require.Equal(t, before, after)
	require.Equal(t, []int{0, 1}, []int{a.filesWith(erased), a.filesWith(kept)})
	a.requireClean()
}

func TestErasureDuringAMerge(t *testing.T) {
	t.Parallel()
	a := newFiltered(t, 12)
	erased, kept := a.order(4, 1), a.order(4, 2)
	require.NoError(t, archive.MergeAround(t.Context(), a.Location, func() {
		_, err := write(t, nil, a.Location, "") // takes the lock, and sweeps
		require.NoError(t, err)
		a.erase(erased)
	}))
	require.Len(t, a.indexes(), 1+2+2, "the merged ones, the last two, the rewritten file and that of the erasure")
	require.Equal(t, []int{0, 1}, []int{a.filesWith(erased), a.filesWith(kept)})
	a.requireClean()
}

func TestTwoMergesAtOnce(t *testing.T) {
	t.Parallel()
	a := newFiltered(t, 10)
	manifest := func() os.FileInfo {
		info, err := os.Stat(filepath.Join(a.Location, "manifest.json"))
		require.NoError(t, err)
		return info
	}
	var merged os.FileInfo
	require.NoError(t, archive.MergeAround(t.Context(), a.Location, func() {
		a.addIndexes()
		merged = manifest()
	}))
	require.True(t, os.SameFile(merged, manifest()), "the slower merge has nothing to save")
	require.Len(t, a.indexes(), 1)
	a.erase(a.order(4, 1))
	a.requireClean()
}

func TestAddIndexesResumesBetweenRuns_Long(t *testing.T) {
	t.Parallel()
	const files = 70
	a := newFiltered(t, files)
	require.NoError(t, archive.IndexByKeys(t.Context(), a.Location))
	require.NoError(t, archive.VerifyIndexes(t.Context(), a.Location))
	erased := a.order(4, 1)
	require.Equal(t, files, a.filesWith(erased))

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	_, added, err := archive.AddIndexes(ctx, a.Location, func(done, _ domain.Position) {
		switch done / a.perFile() {
		case 10: // the step has read the file of the message, and has yet to store its index
			_, err := write(t, nil, a.Location, "")
			require.NoError(t, err)
			a.erase(erased)
		case 60:
			interrupt()
		}
	})
	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, 49, added, "one step, without the file that the erasure has replaced")
	require.Equal(t, 20, a.filesWith(erased))
	require.Equal(t, 20, a.addIndexes())
	require.Zero(t, a.addIndexes())
	require.Equal(t, []int{0, 1}, []int{a.filesWith(erased), a.filesWith(a.order(65, 1))})
	require.Len(t, a.indexes(), 7+1)
	a.erase(a.order(65, 1))
	a.requireClean()
}

func TestDamagedFiltersAreBuiltAgain(t *testing.T) {
	t.Parallel()
	a := newFiltered(t, 11)
	a.addIndexes()
	names := a.indexes()
	shared := filepath.Join(a.Location, names[slices.IndexFunc(names, archivetest.IsSharedIndex)])
	require.NoError(t, os.Truncate(shared, 10))
	require.Equal(t, 10, a.filesWith(a.order(4, 1)))
	require.Equal(t, 10, a.addIndexes())
	require.Equal(t, 1, a.filesWith(a.order(4, 1)))

	require.NoError(t, archive.ForgeFilters(t.Context(), a.Location))
	require.Zero(t, a.filesWith(a.order(4, 1)))
	require.ErrorContains(t, archive.VerifyIndexes(t.Context(), a.Location), "the filter of events-")
}

func TestSweepOfFilters(t *testing.T) {
	t.Parallel()
	a := newFiltered(t, 10)
	merged := a.indexes()[0]
	a.addIndexes()
	abandoned := "filters-" + strings.Repeat("0", 24) + ".bin"
	for _, name := range []string{merged, abandoned} { // as killed merges leave them
		require.NoError(t, os.WriteFile(filepath.Join(a.Location, name), nil, 0o600))
	}
	require.Zero(t, a.addIndexes())
	a.erase(a.order(4, 1))
	a.requireClean()
}
