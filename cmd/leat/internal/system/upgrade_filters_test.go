package system

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive/archivetest"
	"leat/migrations/dbtest"
)

// requireFiltered checks that an archive verifies, that each file has a filter, and that these find a header value.
func requireFiltered(t *testing.T, dir, value string) {
	t.Helper()
	require.NotContains(t, offline(t, exitOK, "verify", "--archive", dir), "--index")
	filters := archivetest.Filters{Location: dir}
	indexes, err := filters.Note()
	require.NoError(t, err)
	require.NotContains(t, indexes, "")
	files, err := filters.Candidates(value)
	require.NoError(t, err)
	require.Len(t, files, 1)
}

func TestUpgradeAddsFilters(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		old := serveRelease(t, program, "--database-url", dbtest.URL(dbtest.NewEmpty(t)))
		old.Sendf("PUT /v1/channels/people", `{"kind":"stream"}`)
		dirs := map[string]string{"ndjson": t.TempDir(), "parquet": t.TempDir()}
		for _, name := range []string{"ada", "bob"} {
			old.Publishf("people", `{"payload":"%s's data","headers":{"who":"id-of-%[1]s"}}`, name)
			for format, dir := range dirs {
				old.cli("archive", "--to", dir, "--format", format)
			}
		}
		old.Stop(syscall.SIGKILL)
		for _, dir := range dirs {
			find := func() string {
				return offline(t, exitOK, "find", "--archive", dir, "--header", "who=id-of-ada", "-o", "json")
			}
			before := find()
			require.Contains(t, before, "ada's data")
			offline(t, exitOK, "verify", "--archive", dir)
			offline(t, exitOK, "archive", "--to", dir, "--index")
			requireFiltered(t, dir, "id-of-ada")
			require.Equal(t, before, find())
		}
	})
}

// Releases before 1.16.0 know no filters. They drop their keys from the entries that they save.
func TestUpgradeLetsAnOldProgramWriteFilteredArchives(t *testing.T) {
	t.Parallel()
	forReleases(t, []string{lastVersion(t)}, func(t *testing.T, program string) {
		for _, format := range []string{"ndjson", "parquet"} {
			dir := t.TempDir()
			old := serveRelease(t, program, "--database-url", dbtest.URL(dbtest.NewEmpty(t)))
			old.Sendf("PUT /v1/channels/people", `{"kind":"stream"}`)
			publish := func(n int) {
				old.Publishf("people", `{"payload":"data-%d.","routingKey":"key-%[1]d.","headers":{"id":"id-%[1]d."}}`, n)
			}
			for n := range 14 {
				publish(n)
				old.Leat("archive", "--to", dir, "--format", format)
			}
			filters := archivetest.Filters{Location: dir}
			indexes, err := filters.Note()
			require.NoError(t, err)
			require.True(t, slices.ContainsFunc(indexes, archivetest.IsSharedIndex))

			require.NotContains(t, old.cli("verify", "--archive", dir), "--index")
			require.Contains(t, old.cli("find", "--archive", dir, "--key", "key-3."), "data-3.")
			old.cli("erase", "--key", "key-3.", "--archive", dir, "--yes")
			old.cli("erase", "--header", "id=id-12.", "--archive", dir, "--yes")
			replaced, err := filters.CheckReplaced()
			require.NoError(t, err)
			require.Equal(t, 2, replaced)
			old.cli("archive", "--to", dir, "--takeover")
			publish(14)
			old.cli("archive", "--to", dir)
			old.cli("verify", "--archive", dir)
			require.NotRegexp(t, `-3\.|data-12\.|id-12\.`, old.Leat("log", "--archive", dir, "--kind", "message.published", "-o", "json"))

			requireFound := func() {
				for _, n := range []int{0, 13, 14} {
					require.Contains(t, offline(t, exitOK, "find", "--archive", dir, "--header", fmt.Sprintf("id=id-%d.", n)), fmt.Sprintf("data-%d.", n))
				}
			}
			requireFound()
			indexes, err = filters.Note()
			require.NoError(t, err)
			require.Equal(t, slices.Contains(indexes, ""), strings.Contains(offline(t, exitOK, "verify", "--archive", dir), "run leat archive --index"))
			offline(t, exitOK, "archive", "--to", dir, "--index")
			requireFiltered(t, dir, "id-14.")
			requireFound()
			old.cli("verify", "--archive", dir)
		}
	})
}
