package eventstore

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

// A transaction that has run NOTIFY holds a lock of the whole server while it commits, so such transactions cannot share a
// commit. These are the signs that SQL callers suffer from it.
const (
	// With fast commits, burstSize notifications arrive within burstWindow.
	burstSize   = 50
	burstWindow = 500 * time.Millisecond

	// With slow commits, the lock itself prevents that rate. Then transactions wait for it at two checks in a row, which are at
	// least queueCheckInterval apart. A single check would also count callers that met by chance.
	queueCheckInterval = 100 * time.Millisecond
	// After a pause this long, a notification is a lone one, and causes no check.
	lonePause = time.Second
)

// notifyLoad watches the notifications of SQL callers.
type notifyLoad struct {
	windowBegan time.Time
	count       int // notifications since windowBegan
	heard       time.Time
	checked     time.Time
	queued      bool // the last check found transactions that waited for NOTIFY's lock
}

// notifyQueueSQL looks for waiters on NOTIFY's lock, which PostgreSQL takes on the database with the ID 0.
const notifyQueueSQL = `-- eventstore.notifyQueue
select exists (
    select from pg_catalog.pg_locks l
    where l.locktype = 'object' and l.classid = 'pg_catalog.pg_database'::regclass and l.objid = 0 and not l.granted)`

// isHigh counts a notification, and reports whether SQL callers should stop notifying.
func (l *notifyLoad) isHigh(ctx context.Context, conn *pgx.Conn) (bool, error) {
	now := time.Now()
	lone := now.Sub(l.heard) > lonePause
	l.heard = now
	if now.Sub(l.windowBegan) > burstWindow {
		l.windowBegan = now
		l.count = 0
	}
	l.count++
	l.queued = l.queued && !lone
	if l.count == burstSize || lone || now.Sub(l.checked) < queueCheckInterval {
		return l.count == burstSize, nil
	}
	before := l.queued
	l.checked = now
	bounded, cancel := withNotifierTimeout(ctx)
	defer cancel()
	if err := conn.QueryRow(bounded, notifyQueueSQL).Scan(&l.queued); err != nil {
		return false, fmt.Errorf("look for transactions that wait to notify: %w", err)
	}
	return before && l.queued, nil
}
