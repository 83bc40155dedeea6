package server

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/projections"
)

const (
	// outageLimit is how long a broker without its database keeps its WebSockets. Most failovers take less.
	outageLimit = 30 * time.Second

	outageCheckInterval = 5 * time.Second // while the database responds
	outageRetryInterval = time.Second     // while it does not
)

var errDatabaseLost = domain.NewError(domain.DatabaseUnavailable, "The broker has lost its database; connect again.")

// outageWatch lets the clients of a broker go when it has lost its database, because another broker may still have it.
// A load balancer moves only new connections, and heartbeats would keep the old ones here.
type outageWatch struct {
	views       *projections.Views
	databaseURL string
	limit       time.Duration
	dismiss     func(cause error) (closed int) // closes the connections whose clients lose nothing by that
	logger      *slog.Logger

	failingSince time.Time // zero while the database responds
}

// check asks the database once, and returns the pause before the next check.
func (w *outageWatch) check(ctx context.Context) (pause time.Duration, err error) {
	began := time.Now()
	err = w.probe(ctx)
	if !eventstore.Unreachable(err) {
		w.failingSince = time.Time{}
		return outageCheckInterval, err
	}
	if w.failingSince.IsZero() {
		w.failingSince = began
	}
	if time.Since(w.failingSince) < w.limit {
		return outageRetryInterval, err
	}
	if closed := w.dismiss(errDatabaseLost); closed > 0 {
		w.logger.Warn("the database is unavailable: closing WebSockets, so that their clients can try another broker",
			"connections", closed, "since", w.failingSince)
	}
	return outageRetryInterval, err
}

// probe runs the statement of the readiness check. If that times out, the pool may just be busy, so a new connection decides.
func (w *outageWatch) probe(ctx context.Context) error {
	bounded, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := w.views.Alive(bounded)
	if err == nil || !errors.Is(bounded.Err(), context.DeadlineExceeded) {
		return err
	}
	database, err := pgsession.Parse(w.databaseURL)
	if err != nil {
		return err
	}
	conn, err := database.Connect(ctx, "leat probe")
	if refusesOnlyNewSessions(err) {
		return nil
	}
	if err != nil {
		return err
	}
	return conn.Close(ctx)
}

// refusesOnlyNewSessions reports whether the server has no free connection, or does not accept the credentials, as during
// their rotation. The pool's sessions still work then.
func refusesOnlyNewSessions(err error) bool {
	refusal, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (refusal.Code == "53300" || strings.HasPrefix(refusal.Code, "28"))
}

// outageGrace returns the time that all brokers get after an outage to reconnect, and to restart the leases of their AMQP
// clients. Other clients choose a lease that outlasts an outage, so without AMQP there is nothing to wait for.
func (c *Config) outageGrace() time.Duration {
	if c.AMQPListener == nil {
		return 0
	}
	return 10 * time.Second
}
