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

// replicaPatience is how long a reader waits for the replica, before it asks the primary.
const replicaPatience = time.Second

// Replica is a standby of the database, for readers of the log. They find everything there that was
// committed before they asked.
type Replica struct {
	Logger *slog.Logger

	primary *pgxpool.Pool
	pool    *pgxpool.Pool
	id      string        // of its row in leat.settled, which no other database can have
	marking chan struct{} // full while a mark is written
	begun   atomic.Int64  // number of the last mark that was begun
	mark    atomic.Int64  // number of the last mark that was committed
	ready   atomic.Bool
}

// NewReplica makes a Replica. The standby need not be there yet.
func NewReplica(ctx context.Context, primary *pgxpool.Pool, standby *pgxpool.Config, logger *slog.Logger) (r *Replica, err error) {
	r = &Replica{Logger: logger, primary: primary, id: rand.Text(), marking: make(chan struct{}, 1)}
	standby.PrepareConn = r.prepare
	r.pool, err = pgxpool.NewWithConfig(ctx, standby)
	return r, err
}

// Pool has connections to the standby. It gives none out that lacks something from before the last Reach.
func (r *Replica) Pool() *pgxpool.Pool { return r.pool }

// Close closes the connections to the standby.
func (r *Replica) Close() { r.pool.Close() }

// Ready reports whether the last Reach was successful. Otherwise, readers need not try.
func (r *Replica) Ready() bool { return r.ready.Load() }

// Reach waits until the standby has everything that was committed before the call. Call it before each
// question, and every few seconds.
func (r *Replica) Reach(ctx context.Context) error {
	within, cancel := context.WithTimeout(ctx, replicaPatience)
	defer cancel()
	err := r.write(within)
	if err == nil {
		var conn *pgxpool.Conn
		if conn, err = r.pool.Acquire(within); err == nil {
			conn.Release()
		} else if pool := r.pool.Stat(); !errors.Is(err, errBehind) && pool.AcquiredConns() == pool.MaxConns() {
			return nil // other questions use all connections: this one waits, too, and leaves the primary alone
		}
	}
	if ctx.Err() == nil { // a cancelled question says nothing about the standby
		r.ready.Store(err == nil)
	}
	return err
}

// The commit of a mark also writes all earlier commits to the disk, from where the standby gets them. It does not
// wait for synchronous standbys, which may be away.
const localSQL = `-- eventstore.local
select set_config('synchronous_commit', 'local', true)`

// A standby that has a mark also has all events up to its position, and everything that was committed before the
// mark began. The transactions of these events had released their locks when the position was read. So they were
// committed before the mark, and a standby replays commits in their order.
const markSQL = `-- eventstore.mark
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

// write commits a mark that begins after the call. Calls at the same time share one.
func (r *Replica) write(ctx context.Context) error {
	begun := r.begun.Load()
	select {
	case r.marking <- struct{}{}:
		defer func() { <-r.marking }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if r.mark.Load() > begun {
		return nil
	}
	mark := r.begun.Add(1)
	batch := &pgx.Batch{}
	batch.Queue(localSQL)
	batch.Queue(markSQL, r.id, mark)
	if err := r.primary.SendBatch(ctx, batch).Close(); err != nil {
		return FromPg(err)
	}
	r.mark.Store(mark)
	return nil
}

const replayedSQL = `-- eventstore.replayed
select coalesce(max(s.mark), 0)
from leat.settled s
where s.broker = $1`

var errBehind = errors.New("the standby has not replayed the last commits of the primary")

// prepare waits until the server of a connection has replayed the last mark. The URL may lead to several
// standbys, so each connection has to be asked.
func (r *Replica) prepare(ctx context.Context, conn *pgx.Conn) (usable bool, err error) {
	const known = "mark"
	mark, replayed := r.mark.Load(), int64(0)
	if last, ok := conn.PgConn().CustomData()[known].(int64); ok && last >= mark {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, replicaPatience)
	defer cancel()
	backoff := supervise.Backoff{Min: time.Millisecond, Max: 20 * time.Millisecond}
	for pause := backoff.Min; ; pause = backoff.Next(pause) {
		err := conn.QueryRow(ctx, replayedSQL, r.id).Scan(&replayed)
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
			return true, errBehind
		}
	}
}
