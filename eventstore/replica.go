package eventstore

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/supervise"
)

// replicaTimeout is how long a reader waits for the replica, before it asks the primary.
const replicaTimeout = time.Second

// Replica is a read replica for queries on the log. It guarantees that a query sees everything committed before the
// query began.
type Replica struct {
	Logger *slog.Logger

	primary         *pgxpool.Pool
	standbyPool     *pgxpool.Pool
	markerRowID     string        // ID of this Replica's row in leat.settled, which no other database can have
	markerLock      chan struct{} // mutex, held while a marker is written to leat.settled
	startedMarker   atomic.Int64  // number of the last replay marker whose write to the primary has started
	committedMarker atomic.Int64  // number of the last committed marker row, used to check the standby's replay
	ready           atomic.Bool
}

// NewReplica makes a Replica. The standby need not be there yet.
func NewReplica(ctx context.Context, primary *pgxpool.Pool, standby *pgxpool.Config, logger *slog.Logger) (r *Replica, err error) {
	r = &Replica{Logger: logger, primary: primary, markerRowID: rand.Text(), markerLock: make(chan struct{}, 1)}
	standby.PrepareConn = r.awaitReplay
	r.standbyPool, err = pgxpool.NewWithConfig(ctx, standby)
	return r, err
}

// Pool returns the standby's pool. It hands out only connections to a server that has replayed everything from before
// the last Reach.
func (r *Replica) Pool() *pgxpool.Pool { return r.standbyPool }

// Close closes the connections to the standby.
func (r *Replica) Close() { r.standbyPool.Close() }

// Ready reports whether the standby caught up in the last call to Reach. If not, readers can skip the standby.
func (r *Replica) Ready() bool { return r.ready.Load() }

// Reach waits until the standby has replayed everything committed before the call. Call it before each query, and every
// few seconds.
func (r *Replica) Reach(ctx context.Context) error {
	within, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	err := r.writeReplayMarker(within)
	if err == nil {
		var conn *pgxpool.Conn
		if conn, err = r.standbyPool.Acquire(within); err == nil {
			conn.Release()
		} else if pool := r.standbyPool.Stat(); !errors.Is(err, errReplicaBehind) && pool.AcquiredConns() == pool.MaxConns() {
			return nil // the pool is merely busy: let the query wait for the standby rather than load the primary
		}
	}
	if ctx.Err() == nil { // a cancelled query says nothing about the standby's health
		r.ready.Store(err == nil)
	}
	return err
}

// localSyncCommitSQL makes the replay marker's commit flush locally. That also flushes all earlier commits, so that the standby
// can receive them. The commit does not wait for synchronous standbys, which may be down.
const localSyncCommitSQL = `-- eventstore.localSyncCommit
select set_config('synchronous_commit', 'local', true)`

// writeReplayMarkerSQL writes a marker row with the position up to which no append is still open. A standby that has replayed the
// marker has all events up to that position, and everything committed before the marker's transaction began. This holds
// because those events' transactions had released their locks when the position was read, so they committed before the
// marker, and a standby replays in commit order.
const writeReplayMarkerSQL = `-- eventstore.writeReplayMarker
with ended as (
    delete from leat.settled s
    where s.at < clock_timestamp() - interval '1 h'
      and s.broker <> $1
)
insert into leat.settled (broker, mark, position, at)
values ($1, $2, leat_core.settled_position(), clock_timestamp())
on conflict (broker) do update
set mark = excluded.mark,
    position = excluded.position,
    at = excluded.at`

// writeReplayMarker commits a marker row on the primary, whose replay shows that a standby has caught up. Its transaction starts
// after the call. Concurrent calls share one marker.
func (r *Replica) writeReplayMarker(ctx context.Context) error {
	begun := r.startedMarker.Load()
	select {
	case r.markerLock <- struct{}{}:
		defer func() { <-r.markerLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if r.committedMarker.Load() > begun {
		return nil
	}
	mark := r.startedMarker.Add(1)
	batch := &pgx.Batch{}
	batch.Queue(localSyncCommitSQL)
	batch.Queue(writeReplayMarkerSQL, r.markerRowID, mark)
	if err := r.primary.SendBatch(ctx, batch).Close(); err != nil {
		return FromPg(err)
	}
	r.committedMarker.Store(mark)
	return nil
}

const lastReplayedMarkerSQL = `-- eventstore.lastReplayedMarker
select coalesce(max(s.mark), 0)
from leat.settled s
where s.broker = $1`

var errReplicaBehind = errors.New("the standby has not replayed the last commits of the primary")

// awaitReplay waits until the connection's standby has replayed the latest marker that Reach wrote on the primary. The URL
// may lead to several standbys, so each connection is checked separately.
func (r *Replica) awaitReplay(ctx context.Context, conn *pgx.Conn) (usable bool, err error) {
	const known = "mark"
	mark := r.committedMarker.Load()
	replayed := int64(0)
	if last, ok := conn.PgConn().CustomData()[known].(int64); ok && last >= mark {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	backoff := supervise.Backoff{Min: time.Millisecond, Max: 20 * time.Millisecond}
	for pause := backoff.Min; ; pause = backoff.Next(pause) {
		err := conn.QueryRow(ctx, lastReplayedMarkerSQL, r.markerRowID).Scan(&replayed)
		switch {
		case err != nil && conn.IsClosed() && ctx.Err() == nil:
			return false, nil // the pool tries another connection
		case err != nil:
			return !conn.IsClosed(), err
		case replayed >= mark:
			conn.PgConn().CustomData()[known] = replayed
			return true, nil
		}
		if !supervise.Sleep(ctx, pause) {
			return true, errReplicaBehind
		}
	}
}
