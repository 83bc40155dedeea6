package server

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
	"leat/projections"
)

func TestUnderstatedSpaceOnlyWarns(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		mayUnderstate bool
		budget        int64
		refuses       bool
		warnings      int
	}{
		"exact":           {refuses: true},
		"understated":     {mayUnderstate: true, warnings: 1},
		"within a budget": {mayUnderstate: true, budget: 1 << 40, warnings: 1},
		"over a budget":   {mayUnderstate: true, budget: 1 << 10, refuses: true},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			logger := slog.New(slog.NewTextHandler(&log, nil))
			pool := dbtest.Borrow(t)
			disk := diskMonitor{
				store: eventstore.New(pool), views: projections.New(pool, logger), logger: logger,
				reservePercent: 5, maxDatabaseBytes: test.budget, mayUnderstate: test.mayUnderstate,
				measureSpace: func() (total, free int64, err error) { return 1 << 40, 1 << 20, nil },
			}
			require.NoError(t, disk.check(t.Context()))
			require.NoError(t, disk.check(t.Context()))
			var refuses bool
			require.NoError(t, pool.QueryRow(t.Context(), `select low_until is not null from leat.views_alive`).Scan(&refuses))
			require.Equal(t, test.refuses, refuses)
			require.Equal(t, test.warnings, strings.Count(log.String(), "level=WARN"))
		})
	}
}
