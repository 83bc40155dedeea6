package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

// silentAfter is how long all sessions of a starting broker may be idle or gone before it gives up.
const silentAfter = 20 * time.Second

var errSilent = errors.New("the connection to the database went silent, although the server responds: check proxies and firewalls")

// silence watches work that may take any time. A proxy can drop a connection and still acknowledge its
// packets, so the server is asked whether the work's sessions make progress.
type silence struct {
	config *pgsession.Config
	end    context.CancelFunc
	mu     sync.Mutex
	pids   []int64
	ended  bool
}

// unlessSilent runs work, which has to report its connections to silence.add, and may end the watch early.
func unlessSilent(ctx context.Context, url string, after time.Duration, work func(context.Context, *silence) error) error {
	config, err := pgsession.Parse(url)
	if err != nil {
		return err
	}
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watching, end := context.WithCancel(ctx)
	defer end()
	s := &silence{config: config, end: end}
	watcher.Go(func() {
		for pause := after; supervise.Sleep(watching, pause); pause = after / 4 {
			if s.stalled(watching, after) {
				cancel(errSilent)
			}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.ended = true
	})
	if err = work(ctx, s); errors.Is(context.Cause(ctx), errSilent) {
		return errSilent
	}
	return err
}

// add is the AfterConnect of a pool, which may outlive the watch.
func (s *silence) add(_ context.Context, conn *pgx.Conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.ended {
		s.pids = append(s.pids, int64(conn.PgConn().PID()))
	}
	return nil
}

// A pooler invents process ids, so nothing can be said behind one.
const silentSQL = `-- server.silent
select pg_backend_pid() = $3::bigint and not exists (
    select from pg_catalog.pg_stat_activity a
    where a.pid = any ($1::bigint[])
      and (starts_with(a.state, 'idle') and a.state_change < clock_timestamp() - $2::interval) is not true)`

// stalled reports whether the server confirms that no session has worked for the given time.
func (s *silence) stalled(ctx context.Context, after time.Duration) (stalled bool) {
	ctx, cancel := context.WithTimeout(ctx, probeWithin)
	defer cancel()
	conn, err := s.config.Connect(ctx, "leat start")
	if err != nil {
		return false
	}
	defer conn.Close(ctx)
	s.mu.Lock()
	pids := s.pids
	s.mu.Unlock()
	return conn.QueryRow(ctx, silentSQL, pids, after, int64(conn.PgConn().PID())).Scan(&stalled) == nil && stalled
}
