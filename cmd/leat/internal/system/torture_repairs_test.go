//go:build unix

package system

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

const (
	repairPrefix     = "repaired-"
	repairStream     = repairPrefix + "stream"
	repairParking    = repairPrefix + "parked"
	repairQueue      = repairPrefix + "jobs"
	repairPoint      = "repaired"
	repairPartitions = 4

	poisonPayload = `"poison"`
	omittedKey    = "side" // the only key that the operator's filter omits

	// misbehaveWithin is the time that readers get to do something wrong after a repair. If the machine is too slow for
	// that, the test misses a fault, but reports no false one.
	misbehaveWithin = 300 * time.Millisecond
)

// repairs is a consumer group on a stream of its own, and an operator who repairs its point. Each repair happens while
// a handler is running and more messages wait behind it. torture_repairs_check_test.go checks the handlers' records.
//
// The operator pauses the point, skips a message, resets the point, changes its filter, or stops a member. It does so at random
// during the faults, and once more for each repair after them. Finally, it stops a queue's worker during a long job.
type repairs struct {
	*torture
	r     *rand.Rand // the operator's
	holds chan hold  // the next handler that begins takes one

	records   sync.Mutex // guards the following fields, and those of members and handlings
	members   [2]repairedMember
	handlings []*handling // in the order of their beginning
	waits     []waitResult
	calmSince time.Time
}

// repairedMember is a member of the group. It reads at the broker with its index, and is started again when it ends.
type repairedMember struct {
	stop       context.CancelFunc
	generation domain.Position // of its latest connection
	paused     string          // the reason that it was last told
	losses     []time.Time     // of its connection, other than by a repair
}

// handling is a handler's own record of one call.
type handling struct {
	client.Message
	member       int
	paused       string // what the member knew when the handler began
	began, ended time.Time
	failed       bool
}

// hold keeps a handler running until the operator releases it.
type hold struct {
	taken    chan *handling
	released <-chan struct{}
}

// waitResult is what a wait for the point has reported.
type waitResult struct {
	offset  domain.Offset
	outcome string
	at      time.Time
}

// repair is something that the operator does during a held handler. It may release that handler early.
type repair struct {
	name string
	do   func(o *repairs, ctx context.Context, held *handling, release func()) error
}

var tortureRepairs = []repair{
	{"pause", (*repairs).pausePoint},
	{"skip", (*repairs).skip},
	{"reset back", (*repairs).rewind},
	{"reset ahead", (*repairs).jump},
	{"new filter", (*repairs).changeFilter},
	{"stop of a member", (*repairs).stopMember},
}

// startRepairs runs the operator until operating ends, and the members until reading ends.
func (t *torture) startRepairs(operating, reading context.Context, operators, readers *sync.WaitGroup) *repairs {
	t.Helper()
	o := &repairs{torture: t, r: t.random("repairs"), holds: make(chan hold, 1)}
	c := t.clients[0]
	for name, spec := range map[string]api.ChannelSpec{
		repairStream:  {Kind: "stream"},
		repairParking: {},
		repairQueue:   {Policy: api.PolicyPatch{Lease: new(api.Duration(time.Hour))}},
	} {
		_, err := c.DeclareChannel(t.Context(), name, spec)
		require.NoError(t, err)
	}
	_, err := c.DeclarePoint(t.Context(), repairStream, repairPoint, api.PointSpec{Partitions: repairPartitions})
	require.NoError(t, err)
	_, err = c.AlterPoint(t.Context(), repairStream, repairPoint, api.PointPatch{MaxAttempts: new(1), ParkIn: new(repairParking)})
	require.NoError(t, err)

	for i := range o.members {
		readers.Go(func() {
			for reading.Err() == nil {
				o.runMember(reading, i)
				t.pause(reading, 20*time.Millisecond)
			}
		})
	}
	operators.Go(func() {
		for operating.Err() == nil {
			ctx, cancel := context.WithTimeout(operating, callWithin)
			_ = o.perform(ctx, tortureRepairs[o.r.IntN(len(tortureRepairs))]) // a fault may interrupt it anywhere
			cancel()
			t.pause(operating, 200*time.Millisecond)
		}
	})
	return o
}

// finish makes each repair once more, now that no fault can excuse what the readers do, and lets the group catch up.
func (o *repairs) finish() {
	o.Helper()
	o.locked(func() { o.calmSince = time.Now() })
	for _, i := range o.r.Perm(len(tortureRepairs)) {
		o.insist(tortureRepairs[i].name, func(ctx context.Context) error { return o.perform(ctx, tortureRepairs[i]) })
	}
	o.stopWorker()
	o.atEnd(repairStream, repairPoint)
}

// insist repeats a step until it succeeds, because a broker may still have connections that a fault has broken.
func (o *repairs) insist(name string, step func(context.Context) error) {
	o.Helper()
	ctx, cancel := context.WithTimeout(o.Context(), 2*timeout)
	defer cancel()
	for err := step(ctx); err != nil; err = step(ctx) {
		require.NoError(o, ctx.Err(), "%s: %v", name, err)
		o.note(fmt.Sprintf("%s: %v", name, err))
		pauseFor(ctx, 100*time.Millisecond)
	}
}

func (o *repairs) locked(do func()) {
	o.records.Lock()
	defer o.records.Unlock()
	do()
}

// awaitMembers waits until a condition holds for all members.
func (o *repairs) awaitMembers(ctx context.Context, holds func(repairedMember) bool) error {
	for ctx.Err() == nil {
		var all bool
		o.locked(func() { all = holds(o.members[0]) && holds(o.members[1]) })
		if all {
			return nil
		}
		pauseFor(ctx, 10*time.Millisecond)
	}
	return fmt.Errorf("the members do not notice the repair: %w", ctx.Err())
}

func (o *repairs) runMember(ctx context.Context, i int) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	m := &o.members[i]
	o.locked(func() { *m = repairedMember{stop: stop, losses: m.losses} })
	noteLoss := func(err error, _ time.Duration) {
		if !isPointMoved(err) {
			o.locked(func() { m.losses = append(m.losses, time.Now()) })
		}
	}
	err := o.clients[i].Subscribe(ctx, repairStream, client.SubscribeConfig{
		Point: repairPoint, Member: fmt.Sprint("member ", i), ReportFailures: true, Logger: slog.New(slog.DiscardHandler),
		OnSubscribed: func(frame api.SubscribedFrame) { o.locked(func() { m.generation = frame.Generation }) },
		OnPaused:     func(reason string) { o.locked(func() { m.paused = reason }) },
		OnLost:       noteLoss,
	}, func(_ context.Context, message client.Message) error { return o.handle(i, message) })
	if ctx.Err() == nil {
		noteLoss(err, 0)
		o.note(fmt.Sprintf("a member of the group %s ended: %v", repairPoint, err))
	}
}

func isPointMoved(err error) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && problem.Code == domain.PointMoved
}

func (o *repairs) handle(member int, m client.Message) error {
	h := &handling{Message: m, member: member, failed: string(m.Payload) == poisonPayload}
	o.locked(func() {
		h.began = time.Now()
		h.paused = o.members[member].paused
		o.handlings = append(o.handlings, h)
	})
	defer o.locked(func() { h.ended = time.Now() })
	if h.failed {
		return errors.New("chosen")
	}
	select {
	case held := <-o.holds:
		held.taken <- h
		<-held.released
	default:
	}
	return nil
}

// perform holds a handler, makes a repair, and then waits for the point as a publisher would.
func (o *repairs) perform(ctx context.Context, r repair) error {
	err := o.setPaused(ctx, "") // an interrupted repair may have left the point paused
	if err != nil {
		return err
	}
	holding, release := context.WithCancel(ctx)
	defer release()
	select {
	case <-o.holds: // of an interrupted repair
	default:
	}
	taken := make(chan *handling, 1)
	o.holds <- hold{taken, holding.Done()}
	last, err := o.publishBurst(ctx)
	if err != nil {
		return err
	}
	select {
	case held := <-taken:
		err = r.do(o, ctx, held, release)
	case <-ctx.Done():
		err = fmt.Errorf("no handler begins: %w", ctx.Err())
	}
	if err != nil {
		return err
	}
	release()
	o.count("repairs: "+r.name, 1)

	point, err := o.any(o.r).WaitForPoint(ctx, repairStream, repairPoint, last, 30*time.Second)
	if _, ok := errors.AsType[*client.NotProcessedError](err); ok {
		err = nil // the outcome is checked later
	}
	if err == nil {
		o.locked(func() { o.waits = append(o.waits, waitResult{last, point.Outcome, time.Now()}) })
	}
	return err
}

// publishBurst publishes several messages for each key, of which one may be poison, and returns the last offset.
func (o *repairs) publishBurst(ctx context.Context) (domain.Offset, error) {
	keys := []string{"main.a", "main.b", omittedKey, "main.c", "main.d"}
	messages := make([]api.Message, 4*len(keys))
	for i := range messages {
		messages[i] = api.Message{RoutingKey: keys[i%len(keys)], Payload: json.RawMessage("1")}
	}
	if o.r.IntN(2) == 0 {
		messages[o.r.IntN(len(messages))].Payload = json.RawMessage(poisonPayload)
	}
	result, err := o.any(o.r).PublishBatch(ctx, repairStream, client.Batch{Messages: messages})
	if err != nil {
		return 0, err
	}
	return *result.Messages[len(messages)-1].Offset, nil
}

// rivalBroker returns the broker of the other member. That member learns of a repair there first, so it gets the
// chance to take the held handler's partition.
func (o *repairs) rivalBroker(held *handling) *client.Client { return o.clients[1-held.member] }

// awaitGeneration gives the members more to do, and waits until they have reconnected after a repair.
func (o *repairs) awaitGeneration(ctx context.Context, generation domain.Position) error {
	if _, err := o.publishBurst(ctx); err != nil {
		return err
	}
	err := o.awaitMembers(ctx, func(m repairedMember) bool { return m.generation >= generation })
	pauseFor(ctx, misbehaveWithin)
	return err
}

func (o *repairs) setPaused(ctx context.Context, reason string) error {
	_, err := o.any(o.r).AlterPoint(ctx, repairStream, repairPoint, api.PointPatch{Paused: &reason})
	return err
}

func (o *repairs) pausePoint(ctx context.Context, _ *handling, release func()) error {
	reason := fmt.Sprint("pause ", o.r.Uint64())
	if err := o.setPaused(ctx, reason); err != nil {
		return err
	}
	if err := o.awaitMembers(ctx, func(m repairedMember) bool { return m.paused == reason }); err != nil {
		return err
	}
	release()
	pauseFor(ctx, misbehaveWithin)
	until := time.Now()
	point, err := o.any(o.r).Point(ctx, repairStream, repairPoint)
	if err != nil {
		return err
	}
	if point.Paused == reason { // otherwise a request that a fault had delayed has resumed the point
		o.checkPause(reason, until)
	}
	return o.setPaused(ctx, "")
}

func (o *repairs) skip(ctx context.Context, held *handling, _ func()) error {
	request := api.PointSkip{Offset: &held.Offset}
	point, err := o.rivalBroker(held).SkipPoint(ctx, repairStream, repairPoint, request)
	for try := 0; isPointMoved(err) && try < 10; try++ { // the messages before it may not be committed yet
		pauseFor(ctx, 100*time.Millisecond)
		point, err = o.rivalBroker(held).SkipPoint(ctx, repairStream, repairPoint, request)
	}
	if err != nil {
		return err
	}
	return o.awaitGeneration(ctx, point.Generation)
}

// rewind replays some messages. Half of the time, the operator takes that back at once.
func (o *repairs) rewind(ctx context.Context, held *handling, _ func()) error {
	from := max(0, held.Offset-domain.Offset(o.r.IntN(30)))
	if o.r.IntN(2) == 0 {
		return o.reset(ctx, held, from.String(), held.Offset.String())
	}
	return o.reset(ctx, held, from.String())
}

func (o *repairs) jump(ctx context.Context, held *handling, _ func()) error {
	return o.reset(ctx, held, "latest")
}

func (o *repairs) reset(ctx context.Context, held *handling, starts ...string) (err error) {
	var point api.Point
	for _, from := range starts {
		point, err = o.rivalBroker(held).ResetPoint(ctx, repairStream, repairPoint, api.PointStart{From: from})
		if err != nil {
			return err
		}
	}
	return o.awaitGeneration(ctx, point.Generation)
}

func (o *repairs) changeFilter(ctx context.Context, held *handling, _ func()) error {
	point, err := o.rivalBroker(held).Point(ctx, repairStream, repairPoint)
	if err != nil {
		return err
	}
	match := api.Match{Type: "all"}
	if point.Match == nil {
		match = api.Match{Pattern: new("main.*")}
	}
	point, err = o.rivalBroker(held).AlterPoint(ctx, repairStream, repairPoint, api.PointPatch{Match: &match})
	if err != nil {
		return err
	}
	return o.awaitGeneration(ctx, point.Generation)
}

// stopMember ends a member as a deployment does. Its handler goes on until the other broker has looked for free
// partitions, which it does once a second.
func (o *repairs) stopMember(ctx context.Context, held *handling, _ func()) error {
	o.locked(func() { o.members[held.member].stop() })
	pauseFor(ctx, time.Second+misbehaveWithin)
	return ctx.Err()
}

// stopWorker stops the worker of a queue during a long job. Its successor has to get all other jobs before that one ends.
func (o *repairs) stopWorker() {
	o.Helper()
	const jobs = 5
	messages := make([]api.Message, jobs)
	for i := range messages {
		messages[i] = api.Message{Payload: json.RawMessage("1"), DedupID: fmt.Sprint(i)}
	}
	o.insist("publish jobs", func(ctx context.Context) error {
		_, err := o.clients[0].PublishBatch(ctx, repairQueue, client.Batch{Messages: messages})
		return err
	})
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, finish := context.WithTimeout(o.Context(), timeout)
	defer finish()
	work := func(ctx context.Context, c *client.Client, job func()) {
		config := client.ConsumeConfig{Concurrency: 1, Prefetch: jobs, Grace: 2 * timeout}
		err := c.Consume(ctx, repairQueue, config, func(context.Context, api.Delivery) error {
			job()
			return nil
		})
		if err != nil {
			o.violation(0, "the worker of %s ended: %v", repairQueue, err)
		}
	}
	old, stop := context.WithCancel(ctx)
	defer stop()
	workers.Go(func() {
		work(old, o.clients[0], func() {
			stop()
			<-ctx.Done()
		})
	})
	<-old.Done()
	done := 0
	work(ctx, o.clients[1], func() {
		done++
		if done == jobs-1 {
			finish()
		}
	})
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		o.violation(0, "a stopping worker kept jobs that it had not started")
	}
	o.count("repairs: stop of a worker", 1)
}
