package commands_test

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// ackBills lets each actor take the next message of the queue bills and ack it.
func (b broker) ackBills(actors ...string) (deliveries []commands.Delivery) {
	b.t.Helper()
	for _, actor := range actors {
		d := b.receive("bills", 1)[0]
		_, err := b.Ack(ctx, commands.SettleRequest{Queue: "bills", Actor: actor, Receipts: []string{d.Receipt.String()}})
		require.NoError(b.t, err)
		deliveries = append(deliveries, d)
	}
	return deliveries
}

// selected returns the messages of a dry run.
func (b broker) selected(req commands.RepublishRequest) (all []domain.MessageID) {
	b.t.Helper()
	req.DryRun, req.Selected = true, func(ids []domain.MessageID, _ []commands.SelectedMessage) error {
		all = append(all, ids...)
		return nil
	}
	done := b.republish(req)
	require.Len(b.t, all, int(done.Messages))
	return all
}

func TestRecallSelects(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.declare("to", spec.Standard, commands.PolicyPatch{})
	b.exchange("shop", "fanout")
	b.link("shop", "bills", spec.Match{})
	b.publish("bills", inTurns(3, 2)...)
	origins := b.publish("shop", inTurns(200, 2)...) // the event of these copies is far from the first of them
	dbtest.Age(t, b.pool, 3)
	var before time.Time
	require.NoError(t, b.pool.QueryRow(ctx, `select clock_timestamp()`).Scan(&before))
	var ids []domain.MessageID
	for _, d := range b.ackBills("v42@a", "v41@a", "team/v42@b", "v42@a", "v4%_", "team/v41@a", "v42@a") {
		ids = append(ids, d.MessageID)
	}
	odd, err := eventstore.ParsePattern("*.1")
	require.NoError(t, err)
	for _, c := range []struct {
		req  commands.RepublishRequest
		want []int
	}{
		{commands.RepublishRequest{AckedBy: "v42@*"}, []int{0, 2, 3, 6}},
		{commands.RepublishRequest{AckedBy: "v42@*", Since: before}, []int{0, 2, 3, 6}},
		{commands.RepublishRequest{AckedBy: "v42@*", Until: before}, nil},
		{commands.RepublishRequest{AckedBy: "v42@*", Pattern: odd}, []int{6}},
		{commands.RepublishRequest{AckedBy: "v42@*", IDs: ids[1:4]}, []int{2, 3}},
		{commands.RepublishRequest{AckedBy: "v42@b"}, []int{2}},
		{commands.RepublishRequest{AckedBy: "team"}, []int{2, 5}},
		{commands.RepublishRequest{AckedBy: "v42"}, nil},
		{commands.RepublishRequest{AckedBy: "v4%_"}, []int{4}},
		{commands.RepublishRequest{IDs: []domain.MessageID{ids[5], ids[0], ids[5]}}, []int{0, 5}},
		{commands.RepublishRequest{IDs: ids, Pattern: odd}, []int{1, 4, 6}},
		{commands.RepublishRequest{IDs: ids, Since: before}, nil},
		{commands.RepublishRequest{IDs: ids[:0]}, nil},
	} {
		var want []domain.MessageID
		for _, i := range c.want {
			want = append(want, ids[i])
		}
		c.req.Source, c.req.Target = "bills", "to"
		require.Equal(t, want, b.selected(c.req), "%+v", c.req)
	}
	for _, req := range []commands.RepublishRequest{
		{Source: "bills", IDs: origins[:1]}, {Source: "bills", IDs: []domain.MessageID{ids[0], 1<<63 - 1}}, {Source: "shop", AckedBy: "*"},
	} {
		req.Target = "to"
		_, err := b.Republish(ctx, req)
		require.ErrorIs(t, err, &domain.Error{Code: domain.InvalidField}, "%+v", req)
	}

	// An interrupted recall goes on with the same selection, and an erased message stays erased.
	b.erase(commands.EraseRequest{IDs: ids[3:4]})
	interrupted, stop := context.WithCancel(ctx)
	defer stop()
	first, err := b.Republish(interrupted, commands.RepublishRequest{
		Source: "bills", Target: "to", AckedBy: "v42@*", IDs: ids[:6], Again: new(true), Rate: 19, Progress: func(r eventstore.Republish) {
			if r.Messages > 0 {
				stop()
			}
		},
	})
	require.ErrorIs(t, err, context.Canceled)
	require.EqualValues(t, 1, first.Messages)
	b.verify()
	done, err := b.ResumeRepublish(ctx, commands.ResumeRequest{ID: first.ID})
	require.NoError(t, err)
	require.Equal(t, [2]int64{2, 1}, [2]int64{done.Messages, done.Gone})
	require.Equal(t, []domain.MessageID{ids[0], ids[2]}, b.origins())
	b.verify()
}

// A recall of a queue into itself marks its copies, keeps them from linked queues, and runs nothing twice. The undoing of a purge
// only keeps them from linked queues, and a republish of a range does none of that.
func TestRecallDefaults(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.declare("shipping", spec.Standard, commands.PolicyPatch{})
	ids := b.publish("bills", inTurns(2, 1)...)
	b.link("bills", "shipping", spec.Match{})
	exec(t, b.pool, `select setval('leat.position_seq', last_value + 20000) from leat.position_seq`) // so that the ack is a late event
	b.ackBills("v42")
	purge := func() {
		_, err := b.Purge(ctx, commands.PurgeRequest{Queue: "bills", Actor: "test"})
		require.NoError(t, err)
	}
	purge()
	for name, c := range map[string]struct {
		req  commands.RepublishRequest
		want [3]bool
	}{
		"acks":       {commands.RepublishRequest{AckedBy: "v42"}, [3]bool{true, true, true}},
		"ids":        {commands.RepublishRequest{IDs: ids}, [3]bool{true, true, true}},
		"again":      {commands.RepublishRequest{Again: new(true)}, [3]bool{true, true, true}},
		"purged":     {commands.RepublishRequest{IDs: ids[1:]}, [3]bool{false, true, false}},
		"all purged": {req: commands.RepublishRequest{IDs: ids[1:], SkipLinks: new(false)}},
		"range":      {},
		"trial":      {req: commands.RepublishRequest{AckedBy: "v42", Target: "shipping"}},
		"turned off": {req: commands.RepublishRequest{AckedBy: "v42", Again: new(false), SkipLinks: new(false), SkipRecalled: new(false)}},
	} {
		c.req.Source, c.req.Target, c.req.DryRun = "bills", cmp.Or(c.req.Target, "bills"), true
		r := b.republish(c.req)
		require.Equal(t, c.want, [3]bool{r.Again, r.SkipLinks, r.SkipRecalled}, name)
	}

	req := commands.RepublishRequest{Source: "bills", Target: "bills", AckedBy: "v42"}
	b.republish(req)
	purge()
	second := b.republish(req)
	require.EqualValues(t, 1, second.Copies, "the first copy was purged before it ran")
	require.Equal(t, second.ID.String(), api.RecallOf(b.ackBills("v43")[0].Headers))
	third := b.republish(req)
	require.Equal(t, [2]int64{0, 1}, [2]int64{third.Messages, third.Recalled})

	req.Newer = commands.NewerInclude
	_, err := b.Republish(ctx, req)
	require.Equal(t, "newer", refusal(t, err).Field)
	b.verify()
}

// Two copies of one origin would get the same mark. An inbox would skip the second, which is the one that a
// reconciliation checks.
func TestRecallRunsAnOriginOnce(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.exchange("shop", "fanout")
	b.link("shop", "bills", spec.Match{})
	b.publish("shop", inTurns(1, 1)...)
	b.republish(commands.RepublishRequest{Source: "shop", Target: "shop"})
	last := b.ackBills("v42", "v42")[1].MessageID
	require.Equal(t, []domain.MessageID{last}, b.selected(commands.RepublishRequest{Source: "bills", Target: "bills", AckedBy: "v42", Again: new(true)}))
}

// Recalls that run at the same time, or are resumed later, queue each message once.
func TestRecallsAtOnce(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.publish("bills", inTurns(60, 3)...)
	b.ack("bills", b.receive("bills", 60)...)
	req := commands.RepublishRequest{Source: "bills", Target: "bills", AckedBy: "consumer", Again: new(true), Rate: 200}

	interrupted, stop := context.WithCancel(ctx)
	req.Progress = func(eventstore.Republish) { stop() }
	first, err := b.Republish(interrupted, req)
	require.ErrorIs(t, err, context.Canceled)

	var planned, done sync.WaitGroup
	planned.Add(3)
	req.Progress = func(r eventstore.Republish) {
		if r.Messages+r.Waiting == 0 {
			planned.Done()
			planned.Wait()
		}
	}
	for range 3 {
		done.Go(func() {
			r, err := b.Republish(ctx, req)
			assert.NoError(t, err)
			assert.EqualValues(t, 60, r.Messages+r.Waiting)
		})
	}
	done.Wait()
	require.Equal(t, "ready:60", b.states("bills"))

	b.ack("bills", b.receive("bills", 60)...)
	first, err = b.ResumeRepublish(ctx, commands.ResumeRequest{ID: first.ID})
	require.NoError(t, err)
	require.Equal(t, [2]int64{0, 60}, [2]int64{first.Messages, first.Waiting}, "the others have run them since it started")
	b.verify()
}

// A recall leaves room for publishers in a linked queue that evicts, and can be resumed when consumers have made more.
func TestRecallWaitsForRoom(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.declare("small", spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Bytes: new(int64(5)), Overflow: new(commands.DeadLetterOldest)}})
	b.publish("bills", inTurns(6, 1)...)
	b.ack("bills", b.receive("bills", 6)...)
	b.link("bills", "small", spec.Match{})
	r, err := b.Republish(ctx, commands.RepublishRequest{Source: "bills", Target: "bills", Again: new(true), SkipLinks: new(false), Wait: 100 * time.Millisecond})
	require.Equal(t, domain.QueueFull, refusal(t, err).Code)
	require.NotContains(t, err.Error(), "small", "the user may have no right on it")
	b.publishTexts("small", "", "7")
	require.Equal(t, "ready:5", b.states("small"))

	b.ack("small", b.receive("small", 5)...)
	r, err = b.ResumeRepublish(ctx, commands.ResumeRequest{ID: r.ID})
	require.NoError(t, err)
	require.Equal(t, [2]int64{6, 12}, [2]int64{r.Messages, r.Copies})
	b.verify()
}

// A recall that fits within the limit of a queue that evicts needs no consumer, in however many pages it comes. One that
// does not fit leaves a tenth free.
func TestRecallThatFits(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.publish("bills", inTurns(95, 1)...)
	for i, c := range []struct {
		limit, copies int64
		rate          int
		full          string
	}{{limit: 100, copies: 95}, {limit: 95, copies: 95, rate: 400}, {limit: 94, copies: 84, full: "wait"}} {
		queue := fmt.Sprint("small-", i)
		b.declare(queue, spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Messages: &c.limit, Overflow: new(commands.DropOldest)}})
		var reached map[string]commands.RepublishDestination
		req := commands.RepublishRequest{Source: "bills", Target: queue, Again: new(true), Rate: c.rate, Wait: 100 * time.Millisecond}
		req.DryRun, req.Reached = true, func(all map[string]commands.RepublishDestination) { reached = all }
		b.republish(req)
		require.Equal(t, c.full, reached[queue].Full, "%+v", c)

		req.DryRun = false
		if _, err := b.Republish(ctx, req); c.full == "" {
			require.NoError(t, err, "%+v", c)
		} else {
			require.Equal(t, domain.QueueFull, refusal(t, err).Code)
		}
		require.Equal(t, fmt.Sprint("ready:", c.copies), b.states(queue))
	}
	b.verify()
}

// Whether the rest of a recall fits is decided for each page, because publishers and consumers change the queue meanwhile.
func TestRecallFitsOnlyWhileThereIsRoom(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.declare("small", spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Messages: new(int64(100)), Overflow: new(commands.DropOldest)}})
	b.publish("bills", inTurns(6, 1)...)
	b.publish("small", inTurns(92, 1)...)
	crowd := sync.OnceFunc(func() { b.publish("small", inTurns(4, 1)...) })
	r, err := b.Republish(ctx, commands.RepublishRequest{
		Source: "bills", Target: "small", Again: new(true), Rate: 10, Wait: 100 * time.Millisecond,
		Progress: func(r eventstore.Republish) {
			if r.Messages > 0 {
				crowd()
			}
		},
	})
	require.Equal(t, domain.QueueFull, refusal(t, err).Code)
	require.Equal(t, "ready:97", b.states("small"), "the recall takes none of the last free places")

	b.ack("small", b.receive("small", 2)...)
	_, err = b.ResumeRepublish(ctx, commands.ResumeRequest{ID: r.ID})
	require.NoError(t, err)
	require.Equal(t, "ready:100", b.states("small"))
}

// A recall that is too large for its queue leaves room for publishers to its end, although its last copies would fit.
func TestLargeRecallEndsWithRoom(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.declare("small", spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Messages: new(int64(20)), Overflow: new(commands.DropOldest)}})
	b.publish("bills", inTurns(30, 1)...)
	var consumed int64
	_, err := b.Republish(ctx, commands.RepublishRequest{Source: "bills", Target: "small", Again: new(true), Progress: func(r eventstore.Republish) {
		require.LessOrEqual(t, r.Messages-consumed, int64(18))
		if !r.Finished && r.Messages-consumed == 18 {
			b.ack("small", b.receive("small", 1)...)
			consumed++
		}
	}})
	require.NoError(t, err)
	require.Equal(t, "ready:18", b.states("small"))
}

// A recall waits for a rebuild of the queue views, because only they say which messages wait, and how full a queue is.
func TestRecallWaitsForARebuild_Long(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ dryRun, afterPlan bool }{"plan": {dryRun: true}, "page": {afterPlan: true}, "dry run": {true, true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("bills", spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Messages: new(int64(10)), Overflow: new(commands.DropOldest)}})
			b.publish("bills", inTurns(4, 1)...)
			b.ack("bills", b.receive("bills", 4)...)
			b.publish("bills", inTurns(8, 1)...)
			// Sequences ignore rollbacks, so this one counts the statements that have found the views lost.
			exec(t, b.pool, `create sequence public.refusals`)
			exec(t, b.pool, strings.Replace(texts(t, b.pool, `select pg_get_functiondef('leat_core.need_views'::regproc)`)[0],
				"raise", "perform nextval('public.refusals'); raise", 1))
			loseViews := sync.OnceFunc(func() {
				_, err := b.pool.Exec(ctx, `select leat_core.lose_views()`)
				assert.NoError(t, err)
			})
			if !c.afterPlan {
				loseViews()
			}

			var (
				recall sync.WaitGroup
				r      eventstore.Republish
				full   string
				err    error
			)
			recall.Go(func() {
				r, err = b.Republish(ctx, commands.RepublishRequest{
					Source: "bills", Target: "bills", Again: new(true), DryRun: c.dryRun, Wait: 100 * time.Millisecond,
					Progress: func(eventstore.Republish) { loseViews() },
					Reached:  func(all map[string]commands.RepublishDestination) { full = all["bills"].Full },
				})
			})
			await := func(sql string) {
				require.Eventually(t, func() bool { return counted(t, b.pool, sql) > 0 }, timeout, 5*time.Millisecond, sql)
			}
			await(`select count(*) from public.refusals where last_value > 5`)
			require.NoError(t, pgx.BeginFunc(ctx, b.pool, func(tx pgx.Tx) error { // the rebuild ends in the middle of a statement
				_, err := tx.Exec(ctx, `lock table leat.views_alive; select leat_core.rebuild_views()`)
				await(`select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock' and query ~ '^-- commands.(planRecall|republish)'`)
				return err
			}))
			recall.Wait()

			if c.dryRun {
				require.NoError(t, err)
				require.Equal(t, [3]any{int64(4), int64(8), "wait"}, [3]any{r.Messages, r.Waiting, full})
			} else {
				require.Equal(t, domain.QueueFull, refusal(t, err).Code)
				require.Equal(t, "ready:9", b.states("bills"))
			}
		})
	}
}

// A copy that has come back from a dead-letter queue is still a run of its message, and an exchange's message waits if
// it does so in each of its queues.
func TestRecallKnowsOtherRuns(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("shop", "fanout")
	b.declare("retry", spec.Standard, commands.PolicyPatch{DeadLetterTo: new("shop"), DeadLetterKeep: new(false)})
	b.declare("bills", spec.Standard, commands.PolicyPatch{DeadLetterTo: new("retry"), DeadLetterKeep: new(false)})
	b.link("shop", "bills", spec.Match{})
	b.publish("shop", inTurns(1, 1)...)
	b.ackBills("v42")
	req := commands.RepublishRequest{Source: "bills", Target: "bills", AckedBy: "v42", Again: new(true)}
	b.republish(req)
	for _, queue := range []string{"bills", "retry"} {
		_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle(queue, b.receive(queue, 1)...), Action: "deadLetter"})
		require.NoError(t, err)
	}
	for _, req := range []commands.RepublishRequest{req, {Source: "shop", Target: "shop", Again: new(true)}} {
		r := b.republish(req)
		require.Equal(t, [3]int64{0, 1, 0}, [3]int64{r.Messages, r.Waiting, r.Unroutable}, req.Source)
	}
	require.Equal(t, "ready:1", b.states("bills"))
	_, err := b.Republish(ctx, commands.RepublishRequest{Source: "bills", Target: "shop", SkipLinks: new(true)})
	require.Equal(t, "skipLinks", refusal(t, err).Field)
}

// A correction is a run of its message, also in a linked queue that no recall has reached before.
func TestRecallKnowsCorrections(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.declare("shipping", spec.Standard, commands.PolicyPatch{})
	b.link("bills", "shipping", spec.Match{})
	b.publish("bills", inTurns(2, 1)...)
	b.ackBills("v42", "v42")
	copies := b.receive("shipping", 2)
	b.ack("shipping", copies[1])
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("shipping", copies[0]), Action: "deadLetter"})
	require.NoError(t, err)
	_, err = b.Correct(ctx, commands.CorrectRequest{Queue: "shipping", ID: copies[0].MessageID, Payload: []byte("2")})
	require.NoError(t, err)
	r := b.republish(commands.RepublishRequest{Source: "bills", Target: "bills", AckedBy: "v42", SkipLinks: new(false)})
	require.Equal(t, [2]int64{2, 3}, [2]int64{r.Messages, r.Copies})
	require.Equal(t, "ready:2", b.states("shipping"))
}

// Nothing waits in a stream. So it gets every unmarked run, and the recall does not need the queue views.
func TestRecallIntoAStream(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.stream("audit", commands.PolicyPatch{})
	b.publish("bills", inTurns(1, 1)...)
	b.republish(whole("bills", "bills"))
	b.ackBills("v42", "v42")
	req := commands.RepublishRequest{Source: "bills", Target: "audit", AckedBy: "v42", Again: new(true)}
	require.Len(t, b.selected(req), 1)
	exec(t, b.pool, `delete from leat.views_alive`)
	req.Again = nil
	require.EqualValues(t, 2, b.republish(req).Messages)
}

// A recall passes over a gap in the log, and says what it may have cost. A plain republish is refused.
func TestRecallAcrossAGap(t *testing.T) {
	t.Parallel()
	b := serve(t, dbtest.NewYoung(t), commands.Config{})
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	var ids []domain.MessageID
	for range 3 {
		ids = append(ids, b.publish("bills", inTurns(1, 1)...)...)
		b.ackBills("v42")
		exec(t, b.pool, `select setval('leat.position_seq', (last_value / $1 + 1) * $1 + 5), leat.make_partitions() from leat.position_seq`, dbtest.AgedPartition)
	}
	exec(t, b.pool, `drop table `+texts(t, b.pool, `select tableoid::regclass::text from leat.events where position = $1`, ids[1])[0])
	preview := func(req commands.RepublishRequest) eventstore.Republish {
		req.Source, req.Target, req.DryRun = "bills", "bills", true
		return b.republish(req)
	}
	all := preview(commands.RepublishRequest{AckedBy: "v42"})
	require.EqualValues(t, 2, all.Messages)
	require.NotZero(t, all.GoneUntil)
	for _, req := range []commands.RepublishRequest{{Since: all.GoneUntil}, {To: domain.Position(ids[0]) + 10}} {
		req.AckedBy = "v42"
		r := preview(req)
		require.EqualValues(t, 1, r.Messages)
		require.Zero(t, r.GoneUntil)
	}
	listed := preview(commands.RepublishRequest{IDs: ids})
	require.Equal(t, [2]int64{2, 1}, [2]int64{listed.Messages, listed.Gone})
	_, err := b.Republish(ctx, whole("bills", "bills"))
	require.Equal(t, domain.EventsGone, refusal(t, err).Code)
}

// Only a recall marks a message. The mark stays with the copy wherever it fails, and a later recall replaces it.
func TestRecallMarks(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("graves", spec.Standard, commands.PolicyPatch{})
	b.declare("bills", spec.Standard, commands.PolicyPatch{DeadLetterTo: new("graves")})
	recall := func(req commands.RepublishRequest) eventstore.Republish {
		req.Source, req.Target = "bills", "bills"
		return b.republish(req)
	}
	order := b.publish("bills", commands.Message{Payload: []byte("1"), Headers: []byte(`{"leat-recall": "7", "own": 1}`)})
	require.JSONEq(t, `{"own": 1}`, string(b.ackBills("v42")[0].Headers))

	first := recall(commands.RepublishRequest{AckedBy: "v42"})
	d := b.receive("bills", 1)[0]
	require.JSONEq(t, fmt.Sprintf(`{"leat-recall": "%d", "own": 1}`, first.ID), string(d.Headers))
	require.Equal(t, order[0], d.OriginMessageID)
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: commands.SettleRequest{Queue: "bills", Receipts: []string{d.Receipt.String()}}, Action: "deadLetter"})
	require.NoError(t, err)
	require.Equal(t, first.ID.String(), api.RecallOf(b.receive("graves", 1)[0].Headers))

	recall(commands.RepublishRequest{IDs: []domain.MessageID{d.MessageID}})
	require.JSONEq(t, `{"own": 1}`, string(b.ackBills("v43")[0].Headers))

	second := recall(commands.RepublishRequest{Again: new(true)})
	require.EqualValues(t, 1, second.Messages, "the order and its two copies are run once")
	require.Equal(t, second.ID.String(), api.RecallOf(b.ackBills("v44")[0].Headers))
	b.verify()
}

// A pipeline may recall the same messages every night, so that each run is a copy of the one before. A recall costs no more
// for each of many runs than for each of a few, and its pages do not read earlier ones.
func TestRecallOfManyRuns_Cost(t *testing.T) { // not parallel: it counts what the database reads
	b := setup(t)
	b.declare("bills", spec.Standard, commands.PolicyPatch{})
	b.publish("bills", inTurns(50, 1)...)
	blocks := func() int {
		for _, conn := range b.pool.AcquireAllIdle(ctx) {
			_, err := conn.Exec(ctx, `select pg_stat_force_next_flush()`)
			conn.Release()
			require.NoError(t, err)
		}
		return counted(t, b.pool, `select sum(heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit) from pg_statio_user_tables`)
	}
	// recallUpTo returns the blocks that its last recall has read for each run, and those that a page reads to find other recalls.
	runs := 0
	recallUpTo := func(last int) (perRun, perPage int) {
		for runs < last {
			runs++
			b.ack("bills", b.receive("bills", 50)...)
			before := blocks()
			r := b.republish(commands.RepublishRequest{Source: "bills", Target: "bills", AckedBy: "*", Again: new(true)})
			require.EqualValues(t, 50*(runs-1), r.Superseded)
			perRun = (blocks() - before) / runs
		}
		return perRun, dbtest.Measure(t, b.pool, `set local enable_seqscan = off; set local enable_bitmapscan = off`,
			`select count(*) from leat_core.republished_into(array(select id from leat.channels), (select last_value from leat.position_seq))`).Blocks
	}
	fewRuns, earlyPage := recallUpTo(2)
	manyRuns, latePage := recallUpTo(20)
	t.Logf("blocks for each run: %d and %d; for each page: %d and %d", fewRuns, manyRuns, earlyPage, latePage)
	require.Less(t, manyRuns, 2*fewRuns)
	require.Less(t, latePage, earlyPage+5)
}
