package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

// silentAfter is how long all sessions of the upgrade may be idle or gone before it gives up.
const silentAfter = 20 * time.Second

var errSilent = errors.New("the connection to the database went silent, although the server responds: check proxies and firewalls")

// unlessSilent runs work that may take any time on a pool of its own. A proxy can drop a connection
// and still acknowledge its packets, so the server is asked whether the pool's sessions make progress.
func unlessSilent(ctx context.Context, url string, after time.Duration, work func(context.Context, *pgxpool.Pool) error) error {
	config, err := pgsession.Parse(url)
	if err != nil {
		return err
	}
	fitting, done := context.WithTimeout(ctx, silentAfter)
	defer done()
	if _, err := config.Fit(fitting); err != nil {
		return err
	}
	s := sessions{config: config}
	watched := config.Pool.Copy()
	watched.AfterConnect = s.add
	pool, err := pgxpool.NewWithConfig(ctx, watched)
	if err != nil {
		return err
	}
	defer pool.Close()
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watcher.Go(func() {
		for pause := after; supervise.Sleep(ctx, pause); pause = after / 4 {
			if s.stalled(ctx, after) {
				cancel(errSilent)
			}
		}
	})
	if err = work(ctx, pool); err != nil && errors.Is(context.Cause(ctx), errSilent) {
		return errSilent
	}
	return err
}

// sessions are the backends of a pool.
type sessions struct {
	config *pgsession.Config
	mu     sync.Mutex
	pids   []int64
}

func (s *sessions) add(_ context.Context, conn *pgx.Conn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pids = append(s.pids, int64(conn.PgConn().PID()))
	return nil
}

// A pooler invents process ids, so nothing can be said behind one.
const silentSQL = `-- server.silent
select pg_backend_pid() = $3::bigint and not exists (
    select from pg_catalog.pg_stat_activity a
    where a.pid = any ($1::bigint[])
      and (starts_with(a.state, 'idle') and a.state_change < clock_timestamp() - $2::interval) is not true)`

// stalled reports whether the server confirms that no session has worked for the given time.
func (s *sessions) stalled(ctx context.Context, after time.Duration) (stalled bool) {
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
