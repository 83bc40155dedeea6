package server

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
	"leat/migrations/dbtest"
)

// On a newer PostgreSQL than the tests have seen, the broker and the doctor warn, and go on.
func TestUntestedPostgresIsAWarning(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	imitating := connected(t, dbtest.URL(pool)+"&options=-c%20search_path%3Dpublic%2Cpg_catalog")
	for major, warnings := range map[int]int{newestTestedPostgres: 0, newestTestedPostgres + 1: 1} {
		execute(t, pool, fmt.Sprintf(`create or replace function public.current_setting(text) returns text language sql as
			$$select case $1 when 'server_version_num' then '%d0003' else pg_catalog.current_setting($1) end$$`, major))
		warning := fmt.Sprintf("PostgreSQL %d is newer than any version", major)

		var log bytes.Buffer
		b := &broker{pool: imitating, store: eventstore.New(pool), logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))}
		require.NoError(t, b.prepareDatabase(t.Context(), Config{}))
		require.Equal(t, warnings, bytes.Count(log.Bytes(), []byte(warning)), log.String())

		checks := slices.DeleteFunc(Examine(t.Context(), imitating).Checks, func(c api.Check) bool { return c.Name != "version" })
		require.Len(t, checks, warnings)
		for _, check := range checks {
			require.True(t, check.OK)
			require.Contains(t, check.Detail, warning)
		}
	}
}
