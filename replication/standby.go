package replication

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5/pgxpool"
)

var errAwaitsStandby = errors.New("commits wait for a synchronous standby (synchronous_standby_names), and the write-ahead log shows them before")

const awaitsStandbySQL = `-- replication.awaitsStandby
select current_setting('synchronous_standby_names')`

// awaitsStandby returns errAwaitsStandby if synchronous replication is configured, which makes tailing the WAL unsafe.
// A message appears in the WAL before the standby has it, so a failover could lose a message that subscribers have
// already received. The log table shows it only once the standby has it.
//
// Also, with synchronous_standby_names = '*' the tail itself would count as a standby. Its status updates would then
// confirm commits that the real standby lacks.
func awaitsStandby(ctx context.Context, pool *pgxpool.Pool) error {
	var names string
	err := pool.QueryRow(ctx, awaitsStandbySQL).Scan(&names)
	if err == nil && names != "" {
		return errAwaitsStandby
	}
	return err
}
