package compare

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/semaphore"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const (
	smallPayload     = 256
	largePayload     = 200_000
	maxOpenPublishes = 14_000 // each needs a file descriptor and a port
)

// onTimetable makes rate calls a second, whether or not the earlier ones have returned, and then waits for all of them.
// It returns the number of scheduled calls, including those that it did not make because ctx ended.
func onTimetable(ctx context.Context, rate int, length time.Duration, call func(n int, due time.Time)) (scheduled int) {
	scheduled = int(math.Ceil(float64(rate) * length.Seconds()))
	began := time.Now()
	var calls sync.WaitGroup
	for n := range scheduled {
		due := began.Add(time.Duration(n) * time.Second / time.Duration(rate))
		if wait := time.Until(due); wait > 0 { // even an expired timer can yield the CPU, and a late loop would never catch up
			supervise.Sleep(ctx, wait)
		}
		if ctx.Err() != nil {
			break
		}
		calls.Go(func() { call(n, due) })
	}
	calls.Wait()
	return scheduled
}

// inBackground runs copies of a task. stop cancels them and waits for them.
func (a *arena) inBackground(copies int, task func(ctx context.Context, n int)) (stop func()) {
	ctx, cancel := context.WithCancel(a.b.Context())
	var tasks sync.WaitGroup
	for n := range copies {
		tasks.Go(func() { task(ctx, n) })
	}
	return func() {
		cancel()
		tasks.Wait()
	}
}

// separateClient returns a client that shares no connections with the other loads.
func (a *arena) separateClient(on *contestant) *client.Client {
	broker, err := client.New("http://"+on.httpAddress, client.Options{})
	require.NoError(a.b, err)
	a.b.Cleanup(broker.Close)
	return broker
}

func (a *arena) declareQueues(on *contestant, prefix string, count int) (queues []string) {
	for n := range count {
		queues = append(queues, fmt.Sprint(prefix, "-", n))
		_, err := on.http.DeclareChannel(a.b.Context(), queues[n], api.ChannelSpec{})
		require.NoError(a.b, err)
	}
	return queues
}

// fillQueue publishes small messages in batches. Unless due is zero, they are delayed until then. Their due times differ
// by microseconds, so that each is stored in its own row, as if it had been published alone.
func (a *arena) fillQueue(on *contestant, queue string, count int, due time.Time) {
	messages, payload := make([]api.Message, count), bench.Payload(time.Now(), smallPayload)
	for n := range messages {
		messages[n] = api.Message{RoutingKey: strconv.Itoa(n), Payload: payload}
		if !due.IsZero() {
			messages[n].DeliverAt = new(due.Add(time.Duration(n) * time.Microsecond))
		}
	}
	for batch := range slices.Chunk(messages, 1000) {
		_, err := on.http.PublishBatch(a.b.Context(), queue, client.Batch{Messages: batch})
		require.NoError(a.b, err)
	}
}

// fleet is a set of queues with workers that ack each message at once.
type fleet struct {
	address     string
	queues      []string
	stop        func()
	disconnects atomic.Int64

	mu       sync.Mutex
	arrivals map[domain.MessageID]arrival
}

// arrival is the first delivery of a message.
type arrival struct {
	at      time.Time
	latency time.Duration
}

// startFleet connects a worker to each queue, and at least eight in all.
func (a *arena) startFleet(on *contestant, queues []string) *fleet {
	broker := a.separateClient(on)
	f := &fleet{address: on.httpAddress, queues: queues, arrivals: map[domain.MessageID]arrival{}}
	workers := max(8, len(queues))
	var connected atomic.Int64
	f.stop = a.inBackground(workers, func(ctx context.Context, n int) {
		countOnce := sync.OnceFunc(func() { connected.Add(1) })
		err := broker.Consume(ctx, queues[n%len(queues)], client.ConsumeConfig{
			Concurrency: 10, Prefetch: 100, Logger: slog.New(slog.DiscardHandler),
			OnConsuming: func(api.ConsumingFrame) { countOnce() },
			OnLost:      func(error, time.Duration) { f.disconnects.Add(1) },
		}, f.handle)
		assert.Error(a.b, ctx.Err(), "a worker has given up: %v", err)
	})
	a.b.Cleanup(f.stop)
	require.Eventually(a.b, func() bool { return connected.Load() == int64(workers) }, time.Minute, 10*time.Millisecond, "the workers do not connect")
	return f
}

func (f *fleet) handle(_ context.Context, d api.Delivery) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, repeated := f.arrivals[d.MessageID]; !repeated {
		f.arrivals[d.MessageID] = arrival{time.Now(), bench.MessageAge(d.Content)}
	}
	return nil
}

// await waits until count messages have arrived, or until ctx ends. It returns how many have arrived.
func (f *fleet) await(ctx context.Context, count int) int {
	for {
		f.mu.Lock()
		arrived := len(f.arrivals)
		f.mu.Unlock()
		if arrived >= count || !supervise.Sleep(ctx, 10*time.Millisecond) {
			return arrived
		}
	}
}

// offered is the outcome of a timetable of publishes.
type offered struct {
	scheduled       int
	punctual        atomic.Int64 // begun within 100 ms of their time; few mean that the load generator is the bottleneck
	stored, refused atomic.Int64 // the rest got no response, or exceeded maxOpenPublishes
	deliveries      float64      // per second, after the first quarter of the timetable
	latencies       []float64    // in milliseconds from the scheduled time, sorted; only of the messages that arrived
}

func (o *offered) punctuality() string {
	return fmt.Sprint(100*int(o.punctual.Load())/o.scheduled, "%")
}

// latency returns the median over all scheduled messages.
func (o *offered) latency() float64 { return o.medianOf(o.scheduled) }

// storedLatency returns the median over the messages that the broker has accepted.
func (o *offered) storedLatency() float64 { return o.medianOf(int(o.stored.Load())) }

// medianOf returns the median latency of count messages, of which those that never arrived are infinitely late.
func (o *offered) medianOf(count int) float64 {
	if count/2 >= len(o.latencies) {
		return math.Inf(1)
	}
	return o.latencies[count/2]
}

// offer publishes single messages to random queues on a timetable, with the payload sizes in turn. Then it waits up to
// TIME for the outstanding ones.
func (f *fleet) offer(ctx context.Context, rate int, length time.Duration, sizes ...int) *offered {
	ctx, cancel := context.WithTimeout(ctx, length+*peakTime)
	defer cancel()
	o := &offered{}
	publisher := &leanPublisher{address: f.address}
	open := semaphore.NewWeighted(maxOpenPublishes)
	began := time.Now()
	o.scheduled = onTimetable(ctx, rate, length, func(n int, due time.Time) {
		if time.Since(due) < 100*time.Millisecond {
			o.punctual.Add(1)
		}
		if !open.TryAcquire(1) {
			return
		}
		defer open.Release(1)
		queue := f.queues[rand.IntN(len(f.queues))]
		status, err := publisher.send(ctx, publisher.request(queue, n, due, sizes[n%len(sizes)]))
		if err != nil {
			return
		}
		if status < http.StatusMultipleChoices {
			o.stored.Add(1)
		} else {
			o.refused.Add(1)
		}
	})
	f.await(ctx, int(o.stored.Load()))
	o.deliveries, o.latencies = f.takeArrivals(began.Add(length/4), began.Add(length))
	fmt.Fprintf(os.Stderr, "  queues: %4d, offered: %5d/s (%4s on time), delivered: %5.0f/s, median: %7.1f ms\n",
		len(f.queues), rate, o.punctuality(), o.deliveries, o.latency())
	return o
}

// takeArrivals returns the rate of arrivals in a period and the sorted latencies of all arrivals, and forgets them.
func (f *fleet) takeArrivals(from, to time.Time) (rate float64, latencies []float64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	inPeriod := 0
	for _, m := range f.arrivals {
		latencies = append(latencies, m.latency.Seconds()*1000)
		if m.at.After(from) && m.at.Before(to) {
			inPeriod++
		}
	}
	clear(f.arrivals)
	slices.Sort(latencies)
	return float64(inPeriod) / to.Sub(from).Seconds(), latencies
}

// watchReadiness requests /readyz once a second, as a load balancer does. stop returns the number of failed checks.
func (a *arena) watchReadiness(on *contestant) (stop func() int64) {
	broker := a.separateClient(on)
	var failed atomic.Int64
	stopChecks := a.inBackground(1, func(ctx context.Context, _ int) {
		onTimetable(ctx, 1, 24*time.Hour, func(int, time.Time) {
			ctx, cancel := context.WithTimeout(a.b.Context(), turnTimeout) // long, so that the verdict is the broker's
			defer cancel()
			if readiness, err := broker.Ready(ctx); err != nil || readiness.Status != "ok" {
				failed.Add(1)
			}
		})
	})
	return func() int64 {
		stopChecks()
		return failed.Load()
	}
}

// throttle lets a server of startPostgreSQL run for only 10 ms of every 100, like a container at its CPU limit.
func (a *arena) throttle(database *contestant) (stop func()) {
	return a.inBackground(1, func(ctx context.Context, _ int) {
		for supervise.Sleep(ctx, 10*time.Millisecond) {
			if !assert.NoError(a.b, suspend(ctx, database.pid, 90*time.Millisecond)) {
				return
			}
		}
	})
}

// suspend stops a process and its children for a while. The parent stops first and continues last, so that it reaps no
// child, whose ID another process could then get.
func suspend(ctx context.Context, parent int, length time.Duration) error {
	if err := syscall.Kill(parent, syscall.SIGSTOP); err != nil {
		return err
	}
	stopped := []int{parent}
	defer func() {
		for _, pid := range slices.Backward(stopped) {
			_ = syscall.Kill(pid, syscall.SIGCONT) // fails only if the process has ended
		}
	}()
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", parent))
	if err != nil {
		return err
	}
	for child := range strings.FieldsSeq(string(children)) {
		pid, err := strconv.Atoi(child)
		if err != nil {
			return err
		}
		if syscall.Kill(pid, syscall.SIGSTOP) == nil {
			stopped = append(stopped, pid)
		}
	}
	supervise.Sleep(ctx, length)
	return nil
}
