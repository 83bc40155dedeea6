package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

const (
	// patience is how long a batch is left to the forwarder that has stamped it. Sending it earlier would be safe, but wasteful.
	patience = time.Second
	// gracePeriod is how long a forwarder that is told to stop goes on with the batch in flight.
	gracePeriod = 5 * time.Second
)

var failureBackoff = supervise.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}

// Config configures a forwarder.
type Config struct {
	Name     string // of the outbox at the broker; all forwarders of a database use the same
	From     string // URL of the application's database, or file:PATH
	Broker   *client.Client
	Takeover bool         // continue if the outbox and the broker disagree at the start
	Logger   *slog.Logger // default slog.Default()
}

// Run forwards rows until ctx ends, and then returns nil. It outlasts outages of both sides. It fails if it cannot open the
// outbox at the start, if the broker then refuses access to the ledger, and at any time with a *DivergedError.
func Run(ctx context.Context, config Config) error {
	f, err := newForwarder(ctx, config)
	if err != nil {
		return err
	}
	// Whatever is interrupted, the next forwarder finishes. The grace period only spares it the wait.
	work, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(gracePeriod, abort) })()
	defer func() { _ = f.conn.Close(work) }()

	var fatal error
	running, stop := context.WithCancel(ctx)
	defer stop()
	stopReports := func() {}
	defer func() { stopReports() }()
	f.onStart = func() { stopReports = startReports(running, f.Config) }
	task := supervise.Task{Name: "outbox " + f.Name, Logger: f.Logger, Backoff: failureBackoff}
	task.Repeat(running, func(running context.Context) (time.Duration, error) {
		if f.idle {
			if err := f.doorbell.await(running, &f.backlog); err != nil {
				f.idle = false
				_ = f.conn.Close(work)
				return 0, err
			}
		}
		pause, err := f.step(work)
		f.recordResult(work, err)
		if f.isFatal(err) {
			fatal = err
			stop()
		}
		return pause, err
	})
	if fatal == nil && f.outcome != nil {
		if _, _, err := f.advance(work, false); err != nil {
			f.Logger.Warn("the next forwarder will delete the rows of the last batch", "error", err)
		}
	}
	return fatal
}

// forwarder is the state of Run.
type forwarder struct {
	Config
	database *pgsession.Config
	ledger   ledger
	conn     *pgx.Conn
	doorbell *doorbell
	backlog  backlog
	onStart  func() // optional: called when the ledger has been verified for the first time

	started  bool      // the ledger has been verified once
	verified bool      // nothing has failed since it was verified
	idle     bool      // the last step found nothing to send
	clearAt  time.Time // when the next success clears the recorded failure
	token    string    // of the last batch that this forwarder has stamped
	outcome  *mark     // how the pending batch has ended, until that is settled
	refusal  *refusal  // why it was voided, until that is recorded
	counts   counts    // of its rows, until they are recorded
}

func newForwarder(ctx context.Context, config Config) (*forwarder, error) {
	config.Logger = cmp.Or(config.Logger, slog.Default())
	database, err := pgsession.Parse(config.From)
	if err != nil {
		return nil, err
	}
	database.Logger = config.Logger
	// The statistics of a table that is usually empty say nothing about a backlog.
	database.Set("enable_seqscan", "off")
	database.Set("enable_bitmapscan", "off")
	f := &forwarder{Config: config, database: database, ledger: ledger{broker: config.Broker, stream: ledgerPrefix + config.Name}}
	return f, f.connect(ctx)
}

// connect opens a new connection, which may lead to another server.
func (f *forwarder) connect(ctx context.Context) error {
	conn, err := connect(ctx, f.database)
	if err != nil {
		return err
	}
	bell, err := newDoorbell(ctx, f.database, conn)
	if err != nil {
		_ = conn.Close(ctx)
		return fmt.Errorf("listen to the outbox: %w", err)
	}
	f.conn, f.doorbell, f.backlog, f.verified = conn, bell, backlog{}, false
	return nil
}

// step settles the last batch, and sends the next one.
func (f *forwarder) step(ctx context.Context) (pause time.Duration, err error) {
	f.idle = false
	if f.conn.IsClosed() {
		if err := f.connect(ctx); err != nil {
			return 0, err
		}
	}
	if !f.verified {
		if _, err := f.verify(ctx); err != nil {
			return 0, err
		}
	}
	p, rows, err := f.advance(ctx, true)
	switch {
	case err != nil:
		f.backlog = backlog{} // its cursors may have passed rows whose deletion was rolled back
	case p.token == "":
		f.idle = true
	case f.leaves(&p):
		pause = patience - p.age
	default:
		f.doorbell.lastRowAt = time.Now()
		err = f.send(ctx, &p, rows)
	}
	f.verified = err == nil
	return pause, err
}

// leaves reports whether another forwarder has just stamped the pending batch.
func (f *forwarder) leaves(p *progress) bool {
	return p.token != f.token && p.age >= 0 && p.age < patience
}

// verify compares the outbox with the ledger, and notes the outcome of the pending batch if the ledger has it.
func (f *forwarder) verify(ctx context.Context) (progress, error) {
	for {
		p, err := readProgress(ctx, f.conn)
		if err != nil {
			return p, err
		}
		head, declared, err := f.ledger.head(ctx)
		if err != nil {
			return p, err
		}
		if p.hasOtherName(f.Name) || !p.agrees(head) {
			if err := f.reconcile(ctx, p, head); err != nil {
				return p, err
			}
			continue
		}
		if !declared {
			if err := f.ledger.declare(ctx); err != nil {
				return p, err
			}
		}
		if p.isDecidedBy(head) {
			f.outcome = &head
		}
		if !f.started {
			f.Logger.Info("forwarding the outbox", "name", f.Name, "stream", f.ledger.stream)
			if e, err := readExtent(ctx, f.conn); err == nil && !e.setsAside {
				f.Logger.Warn("this outbox cannot set rows aside: apply the migration of leat outbox sql again")
			}
			if f.onStart != nil {
				f.onStart()
			}
		}
		f.started, f.verified = true, true
		return p, nil
	}
}

// reconcile handles a ledger that did not agree with p. It returns nil if they are worth comparing again: because another
// forwarder has moved on meanwhile, or after a takeover.
func (f *forwarder) reconcile(ctx context.Context, p progress, head mark) error {
	if current, err := readProgress(ctx, f.conn); err != nil || current.number != p.number {
		return err
	}
	diverged, err := f.explain(ctx, &p, head)
	if err != nil {
		return err
	}
	if !f.Takeover || f.started {
		return diverged
	}
	done, err := f.takeOver(ctx, p, head)
	if err != nil {
		return fmt.Errorf("take over: %w", err)
	}
	if done {
		f.Logger.Warn("took over", "finding", diverged.Finding, "effect", diverged.Effect)
	}
	return nil
}

// advance settles the batch whose outcome is known. With more, it then returns the pending batch, and stamps one if there is none.
// All of that takes one commit.
func (f *forwarder) advance(ctx context.Context, more bool) (p progress, rows []row, err error) {
	var (
		expired, aside []part
		attempts       int
	)
	err = locked(ctx, f.conn, func(tx pgx.Tx) (err error) {
		if p, err = readProgress(ctx, tx); err != nil {
			return err
		} else if p.hasOtherName(f.Name) {
			return fmt.Errorf("another forwarder uses the name %s", p.name)
		}
		p.name = f.Name
		changed := f.outcome != nil && p.isDecidedBy(*f.outcome)
		if changed {
			aside, err = p.settle(ctx, tx, *f.outcome)
		}
		if err == nil {
			err = f.counts.write(ctx, tx)
		}
		if err == nil && f.refusal != nil {
			attempts, err = f.refusal.write(ctx, tx)
		}
		switch {
		case err != nil || !more:
		case p.token == "":
			if rows, err = f.backlog.next(ctx, tx); err == nil && len(rows) > 0 {
				rows, expired, err = p.stamp(ctx, tx, rows)
				f.token, changed = p.token, true
			}
		case !f.leaves(&p):
			rows, err = p.pendingRows(ctx, tx)
		}
		if err != nil || !changed {
			return err
		}
		return p.write(ctx, tx)
	})
	if err != nil {
		return p, nil, fmt.Errorf("update the outbox: %w", err)
	}
	if r := f.refusal; r != nil && attempts%20 == 1 { // about every five minutes
		f.Logger.Warn("the broker refuses a row, which holds back its channel", "channel", r.channel, "row", r.id, "error", r.reason, "attempts", attempts)
	}
	f.logRows(slog.LevelWarn, "deleted rows that have expired", expired)
	f.logRows(slog.LevelWarn, "set aside rows whose dedupId was used for other content: see leat outbox status", aside)
	f.outcome, f.refusal, f.counts = nil, nil, counts{}
	return p, rows, nil
}

// logRows logs a line for each channel among parts.
func (f *forwarder) logRows(level slog.Level, message string, parts []part) {
	byChannel := map[string][]int64{}
	for _, p := range parts {
		byChannel[p.Channel] = append(byChannel[p.Channel], p.IDs...)
	}
	for channel, ids := range byChannel {
		f.Logger.Log(context.Background(), level, message, "channel", channel, "count", len(ids), "firstRow", ids[0], "lastRow", ids[len(ids)-1])
	}
}

// send has the ledger decide the pending batch.
func (f *forwarder) send(ctx context.Context, p *progress, rows []row) (err error) {
	var (
		outcome mark
		results []api.Published
	)
	if len(rows) == 0 {
		outcome, err = f.ledger.void(ctx, p, nil)
	} else if outcome, results, err = f.ledger.store(ctx, p, rows); mayBeTheRows(err) {
		outcome, err = f.voidRefused(ctx, p, err)
	}
	if hasCode(err, domain.VersionConflict) {
		if current, err := f.verify(ctx); err != nil || f.outcome != nil || current.token != p.token {
			return err
		}
	}
	if err != nil {
		f.Broker.Close() // its idle connections may lead to a host that has vanished
		return fmt.Errorf("send a batch: %w", err)
	}
	f.outcome = &outcome
	if !outcome.Void {
		f.backlog.passed(p.parts)
		f.count(rows, results)
	}
	return nil
}

// voidRefused voids a batch that the broker has refused, and draws the consequences for the next ones.
func (f *forwarder) voidRefused(ctx context.Context, p *progress, refused error) (mark, error) {
	r, conflicts := blame(refused, p.parts)
	if len(conflicts) > 0 {
		e, err := readExtent(ctx, f.conn)
		if err != nil {
			return mark{}, err
		}
		if !e.setsAside {
			conflicts = nil
			r.reason += ". Apply the migration of leat outbox sql again, so that such a row is set aside"
		}
	}
	outcome, err := f.ledger.void(ctx, p, conflicts)
	switch {
	case err != nil || len(conflicts) > 0:
	case refusesField(refused, "disjoint"), isRegrouped(p.parts) && hasCode(refused, domain.UnknownField):
		f.backlog.inOrderUntil = time.Now().Add(regroupPause)
	case f.backlog.narrow(p.parts, r.id):
		r.rowKey = rowKey{p.parts[0].Channel, p.parts[0].IDs[0]}
		f.refusal = &r
	}
	return outcome, err
}

// isFatal reports whether retrying cannot help. At the start, that includes wrong credentials and missing rights.
func (f *forwarder) isFatal(err error) bool {
	if _, diverged := errors.AsType[*DivergedError](err); diverged {
		return true
	}
	problem, refused := errors.AsType[*api.Problem](err)
	return refused && !f.started && problem.Status < http.StatusInternalServerError && problem.Status != http.StatusTooManyRequests
}

const (
	recordFailureSQL = `-- outbox.recordFailure
insert into leat.outbox_state (format, failing, error, failed_at) values (1, true, $1, clock_timestamp())
on conflict (format) do update set (failing, error, failed_at) = (true, excluded.error, excluded.failed_at)`
	clearFailureSQL = `-- outbox.clearFailure
update leat.outbox_state set failing = false where failing`
)

// recordResult tells leat outbox status how a step has ended. Successes clear a failure now and then, because it may be that of a
// forwarder which is gone. If the database cannot be told, the rows' age shows the trouble.
func (f *forwarder) recordResult(ctx context.Context, err error) {
	if err != nil {
		f.clearAt = time.Time{}
		_, _ = f.conn.Exec(ctx, recordFailureSQL, err.Error())
	} else if time.Now().After(f.clearAt) {
		f.clearAt = time.Now().Add(failureBackoff.Max)
		_, _ = f.conn.Exec(ctx, clearFailureSQL)
	}
}
