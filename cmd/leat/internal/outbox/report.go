package outbox

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

// The broker raises an alert after a minute without a report, so the longest pause stays well below that.
const (
	reportInterval    = 3 * time.Second
	maxReportInterval = 15 * time.Second
	// reportBackoffFactor keeps the counting of a large backlog to a tenth of the time.
	reportBackoffFactor = 10
	// firstReportWait is how long the first batch waits for the first report.
	firstReportWait = 2 * time.Second
)

// reporter tells the broker what waits in the outbox. It runs beside the forwarder, on a connection of its own, so that neither
// can hold up the other. It looks at the tables and not at the forwarder, so all forwarders of an outbox report the same.
type reporter struct {
	Config
	conn    *pgx.Conn // nil until the first look
	writers openTransactions
}

// startReports reports until ctx ends or stop is called. It waits briefly for the first report, so that the broker expects
// further ones even if this forwarder dies after its first batch.
func startReports(ctx context.Context, config Config) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	first, ended := make(chan struct{}, 1), make(chan struct{})
	go func() {
		defer close(ended)
		(&reporter{Config: config}).run(ctx, first)
	}()
	select {
	case <-first:
	case <-time.After(firstReportWait):
	}
	return func() {
		cancel()
		<-ended
	}
}

// run signals its attempts on tried, without blocking.
func (r *reporter) run(ctx context.Context, tried chan<- struct{}) {
	defer r.close(ctx)
	for failing := false; ; {
		began := time.Now()
		err := r.report(ctx)
		pause := min(max(reportInterval, reportBackoffFactor*time.Since(began)), maxReportInterval)
		if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Status < http.StatusInternalServerError {
			pause = maxReportInterval // as at a broker of 1.15.0, which takes no reports
		}
		if err != nil && !failing && ctx.Err() == nil {
			r.Logger.Warn("the broker gets no reports of the outbox, which does not affect forwarding", "error", err)
		}
		failing = err != nil
		select {
		case tried <- struct{}{}:
		default:
		}
		if !supervise.Sleep(ctx, pause) {
			return
		}
	}
}

func (r *reporter) close(ctx context.Context) {
	if r.conn != nil {
		_ = r.conn.Close(ctx)
		r.conn = nil
	}
}

// errStaleCopy keeps the idle forwarder of a clone from vouching for the original.
var errStaleCopy = errors.New("the outbox's stream has batches that this database does not know: it is a clone, or was restored")

// report asks for the broker's time before it looks at the outbox. So the time that it reports as forwarded is never too late,
// however the clocks differ, and however long the report takes to arrive.
func (r *reporter) report(ctx context.Context) error {
	asking, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	known, err := r.Broker.Outbox(asking, r.Name)
	if err != nil {
		return fmt.Errorf("get the outbox: %w", err)
	}
	report, err := r.look(ctx, &known)
	if err != nil {
		r.close(ctx)
		return err
	}
	telling, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := r.Broker.ReportOutbox(telling, r.Name, report); err != nil {
		return fmt.Errorf("send a report: %w", err)
	}
	return nil
}

// look reads the open transactions before the rows, so that it misses none that commits in between.
func (r *reporter) look(ctx context.Context, known *api.Outbox) (report api.OutboxReport, err error) {
	ctx, cancel := context.WithTimeout(ctx, batchTimeout)
	defer cancel()
	if r.conn == nil {
		database, err := pgsession.Parse(r.From)
		if err != nil {
			return report, err
		}
		database.Logger = r.Logger
		if r.conn, err = connect(ctx, database); err != nil {
			return report, err
		}
	}
	committedUntil, err := r.writers.look(ctx, r.conn, known.At)
	if err != nil {
		return report, err
	}
	p, err := readProgress(ctx, r.conn)
	if err != nil {
		return report, err
	}
	if p.token != "" { // the stream may have the pending batch already
		p.last.version++
	}
	if p.last.version < known.Version {
		return report, errStaleCopy
	}
	s, err := readStatus(ctx, r.conn)
	if err != nil {
		return report, err
	}
	report = reportOf(&s)
	if !committedUntil.IsZero() {
		age := max(known.At.Sub(committedUntil), s.OldestSeconds.Duration(), s.OldestSetAsideSeconds.Duration())
		report.ForwardedUntil = new(known.At.Add(-age))
	}
	return report, nil
}

func reportOf(s *Status) api.OutboxReport {
	report := api.OutboxReport{
		Waiting: s.Waiting, OldestSeconds: max(s.OldestSeconds, 0), Refused: int64(len(s.Refused)), SetAside: s.SetAside,
		Forwarded: s.Forwarded, Expired: s.Expired, Duplicates: s.Duplicates, Unroutable: s.Unroutable,
	}
	for _, r := range s.Refused[:min(len(s.Refused), api.MaxOutboxRows)] {
		report.RefusedRows = append(report.RefusedRows, api.OutboxRow{Row: r.Row, Channel: shorten(r.Channel), Error: shorten(r.Error)})
	}
	for _, r := range s.SetAsideRows[:min(len(s.SetAsideRows), api.MaxOutboxRows)] {
		report.SetAsideRows = append(report.SetAsideRows, api.OutboxRow{Row: r.Row, Channel: shorten(r.Channel), Error: shorten(r.Error)})
	}
	if s.Failing {
		report.Failure = shorten(s.LastError)
	}
	return report
}

func shorten(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), api.MaxOutboxTextBytes)], "")
}
