package eventstore

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// LogSize is the size of the log on disk.
type LogSize struct {
	Bytes    int64 // size including indexes
	PerDay   int64 // bytes that the log grows by in a day; 0 if that is not known yet
	Database int64 // bytes of the whole database
}

// The growth rate is estimated from the newest partitions that together cover a day. There is no estimate for a log
// younger than minGrowthWindow.
const (
	day             = 24 * time.Hour
	minGrowthWindow = time.Hour
)

const logSizeSQL = `-- eventstore.logSize
select p.bytes, clock_timestamp() - p.began
from (
    select c.low, c.bytes, c.began
    from leat.closed_partitions c
    where c.partition::oid in (select i.inhrelid from pg_catalog.pg_inherits i where i.inhparent = 'leat.events'::regclass)
    union all
    select o.low, pg_total_relation_size(o.oid), (select e.at from leat_core.next_event(o.low) e where e.position < o.high)
    from leat_core.open_partitions() o
) p
order by p.low desc`

const databaseSizeSQL = `-- eventstore.databaseSize
select pg_catalog.pg_database_size(current_database())`

// DatabaseSize returns the size of the whole database in bytes.
func (s *Store) DatabaseSize(ctx context.Context) (bytes int64, err error) {
	if err := s.pool.QueryRow(ctx, databaseSizeSQL).Scan(&bytes); err != nil {
		return 0, fmt.Errorf("read the size of the database: %w", FromPg(err))
	}
	return bytes, nil
}

// Size returns the size of the log.
func (s *Store) Size(ctx context.Context) (size LogSize, err error) {
	var (
		bytes, recent int64
		age           *time.Duration // age of the first event; nil if there is none
		covered       time.Duration
	)
	if size.Database, err = s.DatabaseSize(ctx); err != nil {
		return size, err
	}
	err = s.withIndexScans(ctx, func(tx pgx.Tx) error {
		rows, err := tx.Query(ctx, logSizeSQL)
		if err != nil {
			return err
		}
		_, err = pgx.ForEachRow(rows, []any{&bytes, &age}, func() error {
			size.Bytes += bytes
			if age != nil && covered < day {
				recent += bytes
				covered = *age
			}
			return nil
		})
		return err
	})
	if err != nil {
		return size, fmt.Errorf("read the size of the log: %w", FromPg(err))
	}
	if covered >= minGrowthWindow {
		size.PerDay = int64(float64(recent) * float64(day) / float64(covered))
	}
	return size, nil
}
