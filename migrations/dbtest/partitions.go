package dbtest

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// Partitions divides the log of a new database into partitions of the given size, so that
// few events fill several of them. leat_core.make_partitions(size) makes more.
func Partitions(t testing.TB, pool *pgxpool.Pool, size int) {
	t.Helper()
	requireOwn(t, pool)
	require.NoError(t, pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(t.Context(), `alter table leat.events detach partition leat.events_1;
			alter table leat.events_1 rename to first_events`); err != nil {
			return err
		}
		if _, err := tx.Exec(t.Context(), `select leat_core.make_partitions($1)`, size); err != nil {
			return err
		}
		_, err := tx.Exec(t.Context(), `insert into leat.events select * from leat.first_events; drop table leat.first_events`)
		return err
	}))
}
