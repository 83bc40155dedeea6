//go:build unix

package system

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// recoverWithin is how long a fault of the network may stall any work, or leave a session behind.
const recoverWithin = 2 * time.Minute

// The columns of the table of recovery times.
const (
	publisherColumn  = "Publisher"
	workerColumn     = "Worker"
	subscriberColumn = "Subscriber"
	sealColumn       = "Sealing"
	archiveColumn    = "Archive"
	sessionsColumn   = "Sessions end"
)

var recoveryColumns = []string{publisherColumn, workerColumn, subscriberColumn, sealColumn, archiveColumn, sessionsColumn}

// probes are clients with default settings, which connect to serviceAddress. Unlike those of the load, they are never restarted
// and never choose another broker, so they have to recover by themselves.
type probes struct {
	*onHosts
	queue, stream string
	publisher     *client.Publisher
	source        *publisher // of the publisher's messages, which the checks of the load cover
	stopReaders   context.CancelFunc
	readers       sync.WaitGroup
}

// startProbes returns when each probe has done some work, and so has a connection.
func (h *onHosts) startProbes(name string) *probes {
	h.Helper()
	p := &probes{onHosts: h, queue: scratchPrefix + name + "-queue", stream: scratchPrefix + name + "-stream"}
	_, err := h.clients[0].DeclareChannel(h.Context(), p.queue, api.ChannelSpec{})
	require.NoError(h, err)
	_, err = h.clients[0].DeclareChannel(h.Context(), p.stream, api.ChannelSpec{Kind: "stream"})
	require.NoError(h, err)

	p.publisher = client.NewPublisher(h.newClient(serviceAddress), "jobs", client.PublisherConfig{})
	p.source = &publisher{torture: h.torture, name: name, r: h.random(name)}
	p.startReaders()
	p.publishBySQL(p.queue)
	p.publishBySQL(p.stream)
	for _, works := range []condition{p.publishes, p.queueIsEmpty(), p.pointIsAt(1)} {
		_, worked := h.await(time.Now(), works)
		require.True(h, worked, "a probe does not work before the fault")
	}
	return p
}

func (p *probes) startReaders() {
	ctx, stop := context.WithCancel(p.Context())
	p.stopReaders = stop
	quiet := slog.New(slog.DiscardHandler)
	worker := p.newClient(serviceAddress)
	p.readers.Go(func() {
		err := worker.Consume(ctx, p.queue, client.ConsumeConfig{Logger: quiet}, func(context.Context, api.Delivery) error { return nil })
		if ctx.Err() == nil {
			p.violation(0, "the worker of %s ended: %v", p.queue, err)
		}
	})
	subscriber := p.newClient(serviceAddress)
	p.readers.Go(func() {
		config := client.SubscribeConfig{Point: "probe", From: "earliest", Logger: quiet}
		err := subscriber.Subscribe(ctx, p.stream, config, func(context.Context, client.Message) error { return nil })
		if ctx.Err() == nil {
			p.violation(0, "the subscriber of %s ended: %v", p.stream, err)
		}
	})
}

func (p *probes) stop() {
	p.stopReaders()
	p.readers.Wait()
	ctx, cancel := context.WithTimeout(p.Context(), callWithin)
	defer cancel()
	_ = p.publisher.Close(ctx) // its last messages count as unclear
}

// awaitRecovery measures how long new work waits, from now on. lost is the address of a host that cannot reach PostgreSQL, or "".
func (p *probes) awaitRecovery(fault, lost string) {
	began := time.Now()
	var waiting sync.WaitGroup
	measure := func(column string, recovered condition) {
		waiting.Go(func() {
			took, ok := p.await(began, recovered)
			recoveryTimes.record(fault, column, took)
			if !ok {
				p.violation(0, "%s: %q takes longer than %v", fault, column, recoverWithin)
			}
		})
	}
	measure(publisherColumn, p.publishes)
	measure(sessionsColumn, p.noSessionIsLeft(lost))
	measure(subscriberColumn, p.pointIsAt(2))
	waiting.Go(func() { p.publishBySQL(p.stream) }) // an open transaction may hold the stream's lock
	position := p.publishBySQL(p.queue)
	measure(workerColumn, p.queueIsEmpty())
	measure(sealColumn, p.holds(`exists (select from leat_core.last_seal() s where (s.data ->> 'to')::bigint >= $1)`, position))
	measure(archiveColumn, p.holds(`exists (select from leat.archiver a where a.archived_to >= $1)`, position))
	waiting.Wait()
}

// publishBySQL publishes over a connection that no fault breaks.
func (p *probes) publishBySQL(channel string) (position int64) {
	ctx, cancel := context.WithTimeout(p.Context(), recoverWithin)
	defer cancel()
	if err := p.pool.QueryRow(ctx, `select leat.publish($1, '1'::bytea)`, channel).Scan(&position); err != nil {
		p.violation(0, "a publish to %s by SQL fails: %v", channel, err)
	}
	return position
}

// condition is something that a test waits for.
type condition func(context.Context) bool

// await returns the time from began until a condition holds. It gives up after recoverWithin.
func (h *onHosts) await(began time.Time, holds condition) (took time.Duration, ok bool) {
	ctx, cancel := context.WithDeadline(h.Context(), began.Add(recoverWithin))
	defer cancel()
	for ; ctx.Err() == nil; pauseFor(ctx, 500*time.Millisecond) {
		if holds(ctx) {
			return time.Since(began), true
		}
	}
	return recoverWithin, false
}

// holds makes a condition of an SQL expression.
func (h *onHosts) holds(expression string, args ...any) condition {
	return func(ctx context.Context) (holds bool) {
		err := h.pool.QueryRow(ctx, "select "+expression, args...).Scan(&holds)
		if err != nil && ctx.Err() == nil {
			h.note("a check fails: " + err.Error())
		}
		return holds
	}
}

func (p *probes) queueIsEmpty() condition {
	return p.holds(`not exists (select from leat.queue_messages where channel = $1)`, p.queue)
}

func (p *probes) pointIsAt(offset int) condition {
	return p.holds(`
		exists (select from leat.point_cursors o join leat.channels c on c.id = o.channel_id where c.name = $1 and o.next_offset = $2)`, p.stream, offset)
}

// publishes reports whether the publisher confirms a new message. It has to retry by itself, so an error is a violation.
func (p *probes) publishes(ctx context.Context) bool {
	m := p.source.message("jobs")
	published, err := p.publisher.Publish(ctx, api.Message{RoutingKey: m.key, Payload: json.RawMessage(m.name), DedupID: m.name})
	if err == nil {
		p.responses.stored([]string{m.name}, []api.Published{published})
	} else if ctx.Err() == nil {
		p.violation(0, "the publisher gives up %s: %v", m.name, err)
	}
	return err == nil
}

// noSessionIsLeft holds if PostgreSQL has no session with the address lost, and none whose client has closed the connection.
func (h *onHosts) noSessionIsLeft(lost string) condition {
	return func(ctx context.Context) bool {
		rows, _ := h.pool.Query(ctx, `select host(client_addr) || ':' || client_port from pg_stat_activity where client_addr is not null`)
		sessions, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if err != nil {
			return false
		}
		var open []string
		for _, broker := range h.servers {
			if broker.address != lost {
				open = append(open, h.network.connections(broker.host)...)
			}
		}
		return !slices.ContainsFunc(sessions, func(session string) bool { return !slices.Contains(open, session) })
	}
}

// recoveryTimes collects the measurements of all rounds.
var recoveryTimes = recoveryTable{longest: map[[2]string]time.Duration{}}

// recoveryTable has the longest time to recover, by fault and column.
type recoveryTable struct {
	mu      sync.Mutex
	longest map[[2]string]time.Duration
}

func (r *recoveryTable) record(fault, column string, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	cell := [2]string{fault, column}
	r.longest[cell] = max(r.longest[cell], took)
}

// print writes the table in the format of the manual.
func (r *recoveryTable) print(to io.Writer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintf(to, "| Fault | %s |\n|---|%s\n", strings.Join(recoveryColumns, " | "), strings.Repeat("--:|", len(recoveryColumns)))
	for _, f := range hostFaults {
		var cells []string
		for _, column := range recoveryColumns {
			if took, measured := r.longest[[2]string{f.name, column}]; measured {
				cells = append(cells, formatRecovery(took))
			}
		}
		if cells != nil {
			fmt.Fprintf(to, "| %s | %s |\n", f.name, strings.Join(cells, " | "))
		}
	}
}

func formatRecovery(took time.Duration) string {
	if took >= recoverWithin {
		return "too long"
	}
	return fmt.Sprintf("%.0f s", math.Ceil(took.Seconds()))
}
