package eventstore

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// lowWorkMemSQL makes PostgreSQL write the rows of checkDiskSQL to a file.
const lowWorkMemSQL = `set local work_mem = '64kB'`

// checkDiskSQL writes a megabyte into a temporary file. It takes no lock, writes no WAL,
// and leaves nothing behind.
const checkDiskSQL = `-- eventstore.checkDisk
with filler as materialized (
    select pg_catalog.repeat('x', 8000) as x
    from pg_catalog.generate_series(1, 128)
)
select pg_catalog.count(*)
from filler
where filler.x <> ''`

// CheckDisk fails with DiskFull if the database cannot write a megabyte.
func (s *Store) CheckDisk(ctx context.Context) error {
	return FromPg(pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, lowWorkMemSQL); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, checkDiskSQL)
		return err
	}))
}
