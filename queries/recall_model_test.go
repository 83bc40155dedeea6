package queries_test

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// The model's channels: the exchange hub feeds billing and shipping, whose dead letters also go to failed. Billing has a link
// to audit, and evicts when it is full. Its messages are tried out in trial, and should cause one message in invoices.
var modelQueues = []string{"billing", "shipping", "failed", "audit", "trial"}

const (
	billingLimit = 10
	billingRoom  = 9 // what a recall may fill if it does not fit within the limit
)

// run is a message in a queue of the model.
type run struct {
	id, origin domain.MessageID
	queue      string
	job        int    // the same for all runs of one message
	state      string // ready, in_flight, dead, or "" once it has left the queue
	receipt    string
	ackedBy    string
	mark       string // the header leat-recall
	isRerun    bool   // a recall with Again has made it
	children   []*run // its copies and its correction
	invoices   int    // the invoices that name it
	hasDedupID bool   // one of them has a dedup ID
}

func (r *run) waits() bool { return r.state == "ready" || r.state == "in_flight" }

type recallModel struct {
	books
	random   *rand.Rand
	runs     []*run // in the order of their IDs within each queue
	acks     []*run
	jobs     int
	billed   map[int]bool    // the jobs whose dedup ID is taken
	logBegin domain.Position // 0 until retention has run
}

// Random histories: the preview of a recall equals its run, no message waits twice, none is evicted, and a reconciliation
// agrees with the model.
func TestRecallModel(t *testing.T) {
	t.Parallel()
	for seed := range uint64(dbtest.Rounds(2, 60)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			m := &recallModel{books: books{bench: setupOn(t, dbtest.NewYoung(t))}, random: rand.New(rand.NewPCG(seed, 1)), billed: map[int]bool{}}
			m.do(fmt.Sprintf(`select leat_core.declare_channel(n, 'queue', 'standard', '{}', 'test') from unnest('{failed,audit,invoices}'::text[]) n;
				select leat_core.declare_channel('hub', 'exchange', 'fanout', '{}', 'test'),
					leat_core.declare_channel('trial', 'queue', 'fifo', '{}', 'test'),
					leat_core.declare_channel('shipping', 'queue', 'standard', '{"dead_letter_to": "failed", "dead_letter_keep": false}', 'test'),
					leat_core.declare_channel('billing', 'queue', 'standard',
						'{"dead_letter_to": "failed", "dead_letter_keep": true, "limit_messages": %d, "overflow": "dropOldest", "dedup_window": "1 hour"}', 'test');
				select leat.declare_link('hub', 'billing'), leat.declare_link('hub', 'shipping'), leat.declare_link('billing', 'audit')`, billingLimit))
			for step := range dbtest.Rounds(110, 220) {
				switch n := m.random.IntN(20); {
				case step == 70+int(seed)%2*60:
					m.dropHistory()
				case n < 4:
					m.publishOrder()
				case n < 10:
					m.work("billing", false)
				case n < 14:
					m.work(pick(m, modelQueues[1:]...), false)
				case n < 15:
					m.correctOne()
				default:
					m.recall(true)
					m.checkReconciliation()
				}
			}
			m.drain()
			m.checkReconciliation()
			var differences int
			require.NoError(t, m.pool.QueryRow(t.Context(), `select count(*) from leat_core.verify_views()`).Scan(&differences))
			require.Zero(t, differences)
		})
	}
}

func pick[T any](m *recallModel, choices ...T) T { return choices[m.random.IntN(len(choices))] }

func (m *recallModel) where(holds func(*run) bool) []*run {
	return slices.DeleteFunc(slices.Clone(m.runs), func(r *run) bool { return !holds(r) })
}

func (m *recallModel) readyInBilling() int {
	return len(m.where(func(r *run) bool { return r.queue == "billing" && r.state == "ready" }))
}

func (m *recallModel) waitsIn(queue string, job int) bool {
	return slices.ContainsFunc(m.runs, func(r *run) bool { return r.queue == queue && r.job == job && r.waits() })
}

// add expects a new message, whose ID the next comparison finds out.
func (m *recallModel) add(parent *run, r run) *run {
	r.state = "ready"
	if m.runs = append(m.runs, &r); parent != nil {
		parent.children = append(parent.children, &r)
	}
	return &r
}

// compareQueues requires the queues to hold exactly the model's messages. So it notices a copy too many, and an eviction.
func (m *recallModel) compareQueues() {
	m.t.Helper()
	type row struct {
		Queue, State string
		ID, Origin   domain.MessageID
	}
	rows, _ := m.pool.Query(m.t.Context(), `
		select channel, state, message_id, origin_message_id from leat.queue_messages where channel = any ($1) order by channel collate "C", message_id`, modelQueues)
	got, err := pgx.CollectRows(rows, pgx.RowToStructByPos[row])
	require.NoError(m.t, err)
	held, want := m.where(func(r *run) bool { return r.state != "" }), []row{}
	slices.SortStableFunc(held, func(a, b *run) int { return cmp.Compare(a.queue, b.queue) })
	for i, r := range held {
		if r.id == 0 && i < len(got) {
			r.id = got[i].ID
		}
		want = append(want, row{r.queue, r.state, r.id, r.origin})
	}
	require.Equal(m.t, want, got)
}

func (m *recallModel) publishOrder() {
	if m.readyInBilling() == billingLimit {
		return
	}
	m.jobs++
	channel := pick(m, "hub", "billing")
	order := run{job: m.jobs, origin: m.publish(channel, commands.Message{RoutingKey: fmt.Sprint(m.jobs), Payload: []byte("1")})[0]}
	in := func(queue string) run { order.queue = queue; return order }
	if billing := m.add(nil, in("billing")); channel == "billing" {
		m.add(billing, in("audit"))
	} else {
		m.add(nil, in("audit"))
		m.add(nil, in("shipping"))
	}
	m.compareQueues()
}

// take returns a message of the queue that is in flight, or nil. With fresh it always leases another.
func (m *recallModel) take(queue string, fresh bool) *run {
	if held := m.where(func(r *run) bool { return r.queue == queue && r.state == "in_flight" }); len(held) > 0 && !fresh {
		return held[0]
	}
	deliveries, err := m.broker.Poll(m.t.Context(), commands.PollRequest{Queue: queue, Consumer: "worker", Max: 1, Lease: time.Hour})
	require.NoError(m.t, err)
	if len(deliveries) == 0 {
		return nil
	}
	d := deliveries[0]
	r := m.where(func(r *run) bool { return r.id == d.MessageID })[0]
	require.Equal(m.t, r.mark, api.RecallOf(d.Headers), "the mark of %+v", r)
	r.state, r.receipt = "in_flight", d.Receipt.String()
	return r
}

// work lets some version of a worker handle a message. Unless it has to finish, it may keep the message or fail.
func (m *recallModel) work(queue string, finish bool) {
	r := m.take(queue, false)
	if r == nil || !finish && m.random.IntN(8) == 0 {
		return
	}
	if !finish && (queue == "billing" && m.random.IntN(5) == 0 || queue == "shipping" && m.random.IntN(4) > 0) {
		m.nack(queue, []string{r.receipt}, "deadLetter", "")
		r.state = map[string]string{"billing": "dead"}[queue]
		m.jobs++
		m.add(r, run{queue: "failed", job: m.jobs, origin: r.origin, mark: r.mark})
		m.compareQueues()
		return
	}
	if queue == "billing" || queue == "trial" {
		m.bill(r)
	}
	r.state, r.ackedBy, m.acks = "", pick(m, "v1", "v1", "v2"), append(m.acks, r)
	m.ok(m.broker.Ack(m.t.Context(), commands.SettleRequest{Queue: queue, Actor: r.ackedBy, Receipts: []string{r.receipt}}))
}

// bill publishes no invoice, one or two. Most orders have a dedup ID for theirs.
func (m *recallModel) bill(r *run) {
	if r.job%3 > 0 && m.random.IntN(6) > 0 {
		m.sendOnce("invoices", domain.MessageID(r.job), r.id)
		if !m.billed[r.job] {
			m.billed[r.job], r.hasDedupID, r.invoices = true, true, 1
		}
		return
	}
	r.invoices = pick(m, 0, 0, 1, 1, 2)
	for range r.invoices {
		m.send("invoices", r.id)
	}
}

func (m *recallModel) correctOne() {
	dead := m.where(func(r *run) bool { return r.state == "dead" && !m.waitsIn(r.queue, r.job) })
	if len(dead) > 0 && m.readyInBilling() < billingLimit {
		r := pick(m, dead...)
		r.state = ""
		m.add(r, run{queue: r.queue, job: r.job, origin: m.correct(r.queue, r.id), mark: r.mark})
		m.compareQueues()
	}
}

func (m *recallModel) drain() {
	for _, queue := range modelQueues {
		for slices.ContainsFunc(m.runs, func(r *run) bool { return r.queue == queue && r.waits() }) {
			m.work(queue, true)
		}
	}
}

// dropHistory lets retention drop all messages so far, but not the acks of those that still wait.
func (m *recallModel) dropHistory() {
	m.do(`select setval('leat.position_seq', (last_value / $1 + 1) * $1 + 5), leat.make_partitions() from leat.position_seq`, dbtest.AgedPartition)
	m.acks = nil
	m.drain()
	m.ok(m.broker.PurgeDeadLetters(m.t.Context(), commands.DeadLetters{Queue: "billing", All: true}))
	m.do(`delete from leat.dedup`)
	m.ok(m.broker.Purge(m.t.Context(), commands.PurgeRequest{Queue: "invoices", Actor: "test"}))
	var err error
	m.logBegin, err = (&eventstore.Retention{Store: eventstore.New(m.pool), Age: time.Nanosecond}).Drop(m.t.Context())
	require.NoError(m.t, err)
	require.Greater(m.t, m.logBegin, domain.Position(1))
	m.runs = nil
}

// drawRecall returns a request, and the messages that it selects.
func (m *recallModel) drawRecall() (req commands.RepublishRequest, selected []*run) {
	req.Source = pick(m, "billing", "billing", "billing", "billing", "failed", "shipping")
	req.Target, req.Again, req.SkipRecalled, req.SkipLinks = req.Source, new(m.random.IntN(8) > 0), new(pick(m, true, false)), new(pick(m, true, false))
	if req.Source == "billing" && m.random.IntN(5) == 0 {
		req.Target = "trial"
	}
	if m.random.IntN(3) == 0 {
		selected, req.IDs = m.where(func(r *run) bool { return r.queue == req.Source && m.random.IntN(3) == 0 }), []domain.MessageID{}
		for _, r := range selected {
			req.IDs = append(req.IDs, r.id)
		}
		return req, selected
	}
	req.AckedBy = pick(m, "v1", "v2", "*")
	return req, slices.DeleteFunc(slices.Clone(m.acks), func(r *run) bool {
		return r.queue != req.Source || req.AckedBy != "*" && r.ackedBy != req.AckedBy
	})
}

// outcome has the counts of a recall.
type outcome struct {
	messages, copies, waiting, superseded, recalled, gone int64
	isIncomplete                                          bool
}

func outcomeOf(r eventstore.Republish) outcome {
	return outcome{r.Messages, r.Copies, r.Waiting, r.Superseded, r.Recalled, r.Gone, !r.GoneUntil.IsZero()}
}

// plannedCopy is a message that the model expects a recall to copy.
type plannedCopy struct {
	of      *run
	toAudit bool
}

func (m *recallModel) plan(req *commands.RepublishRequest, selected []*run) (want outcome, copies []plannedCopy) {
	want.isIncomplete = m.logBegin > 0 && req.IDs == nil
	for _, r := range selected {
		isLaterRun := func(other *run) bool { return other.job == r.job && other.id > r.id }
		switch {
		case domain.Position(r.id) < m.logBegin:
			want.gone++
		case slices.ContainsFunc(selected, isLaterRun):
			want.superseded++
		case m.waitsIn(req.Target, r.job):
			want.waiting++
		default:
			if slices.ContainsFunc(m.runs, func(other *run) bool { return other.queue == req.Target && other.isRerun && isLaterRun(other) }) {
				if want.recalled++; *req.SkipRecalled {
					continue
				}
			}
			c := plannedCopy{r, req.Target == "billing" && !*req.SkipLinks && !m.waitsIn("audit", r.job)}
			if want.messages, want.copies, copies = want.messages+1, want.copies+1, append(copies, c); c.toAudit {
				want.copies++
			}
		}
	}
	return want, copies
}

// checkPreview compares a dry run with the model's plan.
func (m *recallModel) checkPreview(req commands.RepublishRequest, want outcome, copies []plannedCopy) {
	var wantIDs, ids []domain.MessageID
	for _, c := range copies {
		wantIDs = append(wantIDs, c.of.id)
	}
	var reached map[string]commands.RepublishDestination
	req.DryRun, req.Reached = true, func(all map[string]commands.RepublishDestination) { reached = all }
	req.Selected = func(page []domain.MessageID, _ []commands.SelectedMessage) error {
		ids = append(ids, page...)
		return nil
	}
	preview, err := m.broker.Republish(m.t.Context(), req)
	require.NoError(m.t, err)
	require.Equal(m.t, want, outcomeOf(preview), "%+v", req)
	require.Equal(m.t, wantIDs, ids)
	require.Equal(m.t, [2]int64{want.messages, want.copies - want.messages}, [2]int64{reached[req.Target].Copies, reached["audit"].Copies})
	require.Equal(m.t, req.Target == "billing" && len(copies) > 0 && m.readyInBilling()+len(copies) > billingLimit, reached[req.Target].Full == "wait")
}

// recall previews and runs a recall. If it may overlap, other recalls and workers sometimes act between two of its pages.
func (m *recallModel) recall(mayOverlap bool) {
	req, selected := m.drawRecall()
	want, copies := m.plan(&req, selected)
	m.checkPreview(req, want, copies)
	overlaps := mayOverlap && len(copies) > 1 && m.random.IntN(3) == 0
	if overlaps {
		req.Rate = 19 // one message in each page
	}
	known, made, room := len(m.runs), int64(0), billingRoom
	mustWait := func() bool { // a recall that fits from its start may fill the queue, and needs no worker
		if made == 0 && !overlaps && m.readyInBilling()+len(copies) <= billingLimit {
			room = billingLimit
		}
		return room == billingRoom && m.readyInBilling() >= room
	}
	queuedMeanwhile := func(queue string, job int) bool {
		return slices.ContainsFunc(m.runs[known:], func(r *run) bool { return r.queue == queue && r.job == job })
	}
	req.Progress = func(progress eventstore.Republish) {
		for ; len(copies) > 0 && (made < progress.Messages || progress.Finished); copies = copies[1:] {
			r := copies[0].of
			if queuedMeanwhile(req.Target, r.job) {
				continue
			}
			made++
			copied := run{queue: req.Target, job: r.job, origin: r.origin, isRerun: *req.Again}
			if *req.Again {
				copied.mark = progress.ID.String()
			} else {
				copied.mark = m.markOfCorrection(r.origin)
			}
			require.False(m.t, m.waitsIn(req.Target, r.job), "%+v would wait twice", r)
			m.add(r, copied)
			if copied.queue = "audit"; copies[0].toAudit && !queuedMeanwhile("audit", r.job) {
				m.add(r, copied)
			}
			require.True(m.t, req.Target != "billing" || m.readyInBilling() <= room, "the recall must leave room for publishers")
		}
		m.compareQueues()
		if overlaps && !progress.Finished && m.random.IntN(2) == 0 {
			m.recall(false)
			m.work(req.Target, true)
		}
		for !progress.Finished && req.Target == "billing" && mustWait() {
			m.work("billing", true)
		}
	}
	done, err := m.broker.Republish(m.t.Context(), req)
	require.NoError(m.t, err)
	if require.Equal(m.t, made, done.Messages); !overlaps {
		require.Equal(m.t, want, outcomeOf(done), "the run equals the preview")
	}
}

// markOfCorrection returns the mark that a correction has among its own headers, which its plain copies share.
func (m *recallModel) markOfCorrection(origin domain.MessageID) string {
	for _, r := range m.where(func(r *run) bool { return r.id == origin }) {
		return r.mark
	}
	return ""
}

// results adds r and its descendants to a set, and reports whether any of them still waits or is dead.
func (r *run) results(counted map[*run]bool) (isExcused bool) {
	counted[r], isExcused = true, r.state != ""
	for _, child := range r.children {
		isExcused = child.results(counted) || isExcused
	}
	return isExcused
}

func (m *recallModel) checkReconciliation() {
	want := verdicts{}
	for _, r := range m.where(func(r *run) bool { return r.queue == "billing" }) {
		earlier := m.where(func(e *run) bool {
			return e.queue == "billing" && e.job == r.job &&
				slices.ContainsFunc(m.runs, func(l *run) bool { return l.queue == "billing" && l.job == r.job && l.isRerun && l.id > e.id })
		})
		if slices.Contains(earlier, r) {
			want["recalled in billing"]++
			continue
		}
		counted, invoices := map[*run]bool{}, 0
		isExcused := r.results(counted)
		for _, e := range earlier {
			isExcused = isExcused || e.hasDedupID
			for _, child := range e.children {
				if child.queue == "trial" || child.queue == "audit" {
					isExcused = child.results(counted) || isExcused
				}
			}
		}
		for c := range counted {
			invoices += c.invoices
		}
		if invoices > 1 {
			want[fmt.Sprint("repeated ", r.id)]++
		} else if invoices == 0 && !isExcused {
			want[fmt.Sprint("missing ", r.id)]++
		}
	}
	got, _ := m.reconcile(queries.ReconcileFilter{Source: "billing", Target: "invoices"})
	maps.DeleteFunc(got, func(verdict string, _ int64) bool {
		return !slices.Contains([]string{"miss", "repe", "reca"}, verdict[:4])
	})
	require.Equal(m.t, want, got)
}
