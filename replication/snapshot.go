package replication

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// xid is a transaction ID as logical decoding reports it: without its epoch, so it wraps around.
type xid uint32

// before compares as PostgreSQL does. That is exact for IDs less than 2^31 apart. The tail's slot keeps its transactions
// from growing that old, and each status update renews the snapshot.
func (x xid) before(other xid) bool { return int32(x-other) < 0 }

// snapshot says which top-level transactions had ended at one moment. A commit that waits for a synchronous standby has
// not ended, although it is in the write-ahead log.
type snapshot struct {
	xmin    xid   // all transactions before it had ended
	xmax    xid   // none had ended from here on
	running []xid // those in between that had not ended
	next    xid   // the first ID that no transaction had yet
}

// shows reports whether a reader with this snapshot sees a committed transaction, as pg_visible_in_snapshot does.
func (s *snapshot) shows(x xid) bool { return x.before(s.xmax) && !slices.Contains(s.running, x) }

// age counts from the next ID, and is the only way to learn that without taking one.
const snapshotSQL = `-- replication.snapshot
select pg_snapshot_xmin(s)::xid, pg_snapshot_xmax(s)::xid, array(select pg_snapshot_xip(s)::xid), age(pg_snapshot_xmax(s)::xid)
from pg_current_snapshot() s`

func takeSnapshot(ctx context.Context, conn *pgx.Conn) (*snapshot, error) {
	var (
		s   snapshot
		age int32
	)
	err := conn.QueryRow(ctx, snapshotSQL).Scan(&s.xmin, &s.xmax, &s.running, &age)
	s.next = s.xmax + xid(age)
	return &s, err
}

const serverStartSQL = `-- replication.serverStart
select extract(epoch from pg_postmaster_start_time())`

var errDifferentServers = errors.New("the two connections of the tail lead to different servers")

// checkSameServer makes sure that snapshots come from the server whose log the tail reads. A promoted standby reuses
// the IDs of the transactions that it has lost, so its snapshots would show them.
func checkSameServer(ctx context.Context, conns ...*pgconn.PgConn) error {
	started := map[string]bool{}
	for _, conn := range conns {
		results, err := conn.Exec(ctx, serverStartSQL).ReadAll()
		if err != nil {
			return err
		}
		started[string(results[0].Rows[0][0])] = true
	}
	if len(started) > 1 {
		return errDifferentServers
	}
	return nil
}
