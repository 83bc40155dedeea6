package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/archive"
)

const beginsToHold = "log retention keeps the events that this archive lacks"

// nightly writes a new archive twice, and returns its directory.
func (a *audited) nightly(name string) string {
	a.T.Helper()
	dir := filepath.Join(a.dir, name)
	require.NotContains(a.T, a.Leat("archive", "--to", dir), beginsToHold)
	require.Contains(a.T, a.Leat("archive", "--to", dir), beginsToHold)
	return dir
}

// holders returns the nightly archives that keep the log's oldest complete partition.
func (a *audited) holders() (locations []string) {
	a.T.Helper()
	log := clitest.Value[api.Log](a.Process, "log", "partitions")
	for _, p := range log.Partitions {
		for _, pin := range p.Pins {
			if p.From == log.Begin && pin.What == "archive" {
				locations = append(locations, pin.Channel)
			}
		}
	}
	return locations
}

func (a *audited) pendingSelections() string {
	a.T.Helper()
	return a.SQL(`select count(*) from leat.nightly_erasures`)
}

func TestNightlyArchives(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.Leat("archive", "--to", filepath.Join(a.dir, "export"))
	first, second := a.nightly("first"), a.nightly("second")
	a.Leat("erase", "--key", "nobody", "--yes")
	require.Equal(t, "0", a.pendingSelections(), "the log has all that the archives have")

	a.closePartition()
	a.Leat("log", "seal")
	retention := eventstore.Retention{Store: eventstore.New(a.pool), Age: 1}
	dropped, err := retention.Drop(t.Context())
	require.NoError(t, err)
	require.Zero(t, dropped)
	require.Equal(t, []string{first, second}, a.holders())
	require.Positive(t, clitest.Value[api.Status](a.Process, "status").NightlyArchives[0].HoldingSeconds.Duration())
	a.SQL(`update leat.nightly_archives set holding_since = holding_since - interval '25 hours'`)
	require.Regexp(t, `WRONG: retention has waited for the archive .*second for 25 hours.*leat archive --forget .*second`, a.Exits(exitFailed, "", "doctor").Out)

	// A copy is another archive, and an archive that has moved is the same.
	copied, moved := filepath.Join(a.dir, "copied"), filepath.Join(a.dir, "moved")
	require.NoError(t, os.CopyFS(copied, os.DirFS(first)))
	require.NotContains(t, a.Leat("archive", "--to", copied), beginsToHold)
	require.Equal(t, []string{first, second}, a.holders())
	require.NoError(t, os.Rename(first, moved))
	require.NotContains(t, a.Leat("archive", "--to", moved), beginsToHold)
	require.Equal(t, []string{second}, a.holders())
	a.Leat("archive", "--to", second)
	a.dropClosed()

	// Only the archives have Eve's order.
	require.Contains(t, a.Leat("erase", "--header", "iban=DE03", "--dry-run"), "the messages that only "+moved+" has")
	require.Equal(t, "0", a.pendingSelections())
	require.Contains(t, a.Exits(exitRefused, "", "erase", "--header", "iban=DE03", "--yes").Errs, "unfinished until the next leat archive --to "+moved)
	require.Contains(t, a.Leat("status"), "pending erasures: 1")
	require.Contains(t, a.Leat("log", "--archive", moved), "DE03")
	a.Publishf("shop", `{"payload":"a later order","headers":{"iban":"DE03"}}`)
	require.Contains(t, a.Leat("archive", "--to", moved, "--format", "parquet"), "finished 1 erasure")
	events := a.Leat("log", "--archive", moved)
	require.NotContains(t, events, "eve@example.org")
	require.Contains(t, events, "a later order")
	require.Contains(t, events, "bob@example.org")
	a.verify(exitOK, "", "--archive", moved)
	require.Equal(t, "1", a.pendingSelections(), "the other archive still needs it")

	require.Contains(t, a.Exits(exitOK, "", "archive", "--forget", second).Errs, "still lacks 1 erasure")
	require.Equal(t, "0", a.pendingSelections())
	a.Exits(exitNoResult, "", "archive", "--forget", second)
}

func TestEraseInNightlyArchives_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.closePartition()
	first, second := a.nightly("first"), a.nightly("second")
	a.dropClosed()

	// With --archive, only the other archives are left.
	erase := func(code int, dir string) api.Erasure {
		return clitest.Decode[api.Erasure](t, []byte(a.Exits(code, "", "erase", "--key", "eve@example.org", "--archive", dir, "--yes", "-o", "json").Out))
	}
	left := erase(exitRefused, first).PendingArchives
	require.Len(t, left, 1)
	require.Equal(t, second, left[0].Location)
	require.NotContains(t, a.Leat("log", "--archive", first), "DE03")
	a.Exits(exitOK, "", "archive", "--forget", first)
	require.Empty(t, erase(exitOK, second).PendingArchives)
	require.Equal(t, "0", a.pendingSelections())

	// An earlier release drops the ID from the manifest.
	manifest := filepath.Join(second, "manifest.json")
	clitest.WriteFile(t, manifest, strings.Replace(clitest.ReadFile(t, manifest), `"id"`, `"other"`, 1))
	require.Equal(t, left[0].ID, clitest.Value[archive.Manifest](a.Process, "archive", "--to", second).ID)

	// A new archive in the place of a nightly one does not stand for it, as when disks are rotated.
	away := filepath.Join(a.dir, "away")
	require.NoError(t, os.Rename(second, away))
	require.Contains(t, a.Exits(exitOK, "", "archive", "--to", second).Errs, "leat archive --forget "+left[0].ID)
	a.Exits(exitOK, "", "archive", "--to", second)
	require.Contains(t, a.Exits(exitUsage, "", "archive", "--forget", second).Errs, left[0].ID)
	a.Leat("archive", "--forget", left[0].ID)
	require.Len(t, clitest.Value[api.Status](a.Process, "status").NightlyArchives, 1)
}

func TestNightlyArchiveBecomesContinuous_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.closePartition()
	dir := a.nightly("archive")
	a.dropClosed()
	a.Exits(exitRefused, "", "erase", "--key", "eve@example.org", "--yes")

	continuous := clitest.Serve(t, "--database-url", a.pool.Config().ConnString(), "--signing-key", filepath.Join(a.dir, "signing.key"), "--archive", dir, "--archive-interval", "100ms")
	require.Eventually(t, func() bool {
		return a.SQL(`select (select count(*) from leat.nightly_archives) + (select count(*) from leat.archive_erasures)`) == "0"
	}, clitest.Timeout, 20*time.Millisecond)
	require.NotContains(t, continuous.Leat("log", "--archive", dir), "DE03")
}

// An export seals the log, and retention drops only what is sealed from then on.
func TestExportHoldsNothing_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.Leat("archive", "--to", filepath.Join(a.dir, "export"))
	a.closePartition()
	clitest.Serve(t, "--database-url", a.pool.Config().ConnString(), "--projections=false", "--log-retention", "1ms")
	require.Eventually(t, func() bool { return a.SQL(`select count(*) from leat.log_begin`) == "1" }, clitest.Timeout, 20*time.Millisecond)
}
