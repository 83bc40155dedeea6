package compare

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/supervise"
)

var peakScenarios = []peakScenario{
	{"searches", (*arena).besideSearches},
	{"slow-database", (*arena).onSlowDatabase},
	{"overdue", (*arena).overdueDelays},
	{"flood-small", flood{rate: 6000, sizes: []int{smallPayload}}.run},
	{"flood-large", flood{rate: 600, sizes: []int{smallPayload, 4000, largePayload}}.run},
	{"import", (*arena).besideImport},
	{"readers-catch-up", (*arena).catchUpAtOnce},
	{"readers-of-log", stalledReaders{allEvents}.run},
	{"readers-of-pages", stalledReaders{streamPage}.run},
	{"readers-subscribed", stalledReaders{subscription}.run},
	{"readers-mixed", stalledReaders{allEvents, eventPage, streamPage, subscription, durablePage}.run},
	{"ceiling", (*arena).ceilings},
}

// withFleet runs a broker with workers on a number of queues. A light load first opens the pool's connections and fills
// PostgreSQL's plan cache.
func (a *arena) withFleet(database *contestant, queues int, use func(*contestant, *fleet)) {
	a.withBroker(database, nil, func(on *contestant) {
		f := a.startFleet(on, a.declareQueues(on, fmt.Sprint("fleet", queues), queues))
		defer f.stop()
		warmUp := f.offer(a.b.Context(), scaled(300), time.Second, smallPayload)
		require.Len(a.b, warmUp.latencies, warmUp.scheduled, "not all messages of a light load arrive")
		use(on, f)
	})
}

// besideSearches compares a steady load with and without 24 clients that keep searching the whole log.
func (a *arena) besideSearches(database *contestant) (rows []peakRow) {
	a.withFleet(database, 50, func(on *contestant, f *fleet) {
		a.fillQueue(on, a.declareQueues(on, "searched", 1)[0], scaled(200_000), time.Time{})
		alone := f.offer(a.b.Context(), scaled(300), *peakTime, smallPayload)

		var finished, failed atomic.Int64
		stopSearches := a.inBackground(24, func(ctx context.Context, _ int) {
			for ctx.Err() == nil {
				_, err := on.http.Find(a.b.Context(), api.FindRequest{Text: "nowhere"}, func(api.Found) {}) // may outlast the phase
				if err == nil {
					finished.Add(1)
				} else {
					failed.Add(1)
				}
			}
		})
		began := time.Now()
		stopChecks := a.watchReadiness(on)
		beside := f.offer(a.b.Context(), scaled(300), *peakTime, smallPayload)
		stopSearches()
		rows = []peakRow{
			ratioRow("deliveries, beside 24 searches ÷ alone", throughput, beside.deliveries, alone.deliveries).
				withAim("at least 0.9", beside.deliveries/alone.deliveries >= 0.9),
			ratioRow("median latency, beside 24 searches ÷ alone", latency, beside.latency(), alone.latency()),
			countRow("searches per minute", int64(float64(finished.Load())/time.Since(began).Minutes())),
			zeroRow("failed searches", failed.Load()),
			zeroRow("failed `/readyz`", stopChecks()),
		}
	})
	return rows
}

// onSlowDatabase compares the same load over 500 and 50 queues while PostgreSQL is throttled.
func (a *arena) onSlowDatabase(database *contestant) []peakRow {
	var unready int64
	over := func(queues int) (o *offered) {
		a.withFleet(database, queues, func(on *contestant, f *fleet) {
			stopThrottle := a.throttle(database)
			defer stopThrottle()
			stopChecks := a.watchReadiness(on)
			o = f.offer(a.b.Context(), scaled(200), *peakTime*2, smallPayload) // extra work takes a while to build up
			unready += stopChecks()
		})
		return o
	}
	few := over(50)
	many := over(500)
	return []peakRow{
		ratioRow("median latency, 500 ÷ 50 queues", latency, many.latency(), few.latency()).
			withAim("at most 3", many.latency()/few.latency() <= 3),
		ratioRow("deliveries, 500 ÷ 50 queues", throughput, many.deliveries, few.deliveries),
		zeroRow("failed `/readyz`", unready),
	}
}

// overdueDelays compares delays that come due while a broker runs with delays that are 12 s overdue when it starts.
func (a *arena) overdueDelays(database *contestant) []peakRow {
	var (
		queues          []string
		due             time.Time
		timely, overdue float64
	)
	count := scaled(100_000)
	schedule := func(on *contestant, prefix string) {
		queues = a.declareQueues(on, prefix, 1)
		due = time.Now().Add(*peakTime)
		a.fillQueue(on, queues[0], count, due)
	}
	const tooLate = "the delays came due during the setup: raise TIME, or lower SCALE"
	a.withBroker(database, nil, func(on *contestant) {
		schedule(on, "timely")
		require.Positive(a.b, time.Until(due), tooLate)
		supervise.Sleep(a.b.Context(), time.Until(due))
		timely = a.drainRate(on, queues, count)
		schedule(on, "overdue")
	})
	require.Positive(a.b, time.Until(due), tooLate)
	supervise.Sleep(a.b.Context(), time.Until(due)+12*time.Second)
	a.withBroker(database, nil, func(on *contestant) { overdue = a.drainRate(on, queues, count) })
	return []peakRow{ratioRow(fmt.Sprintf("deliveries of %d delays, overdue ÷ timely", count), throughput, overdue, timely)}
}

// drainRate returns the deliveries per second until count messages have arrived, or for twice TIME.
func (a *arena) drainRate(on *contestant, queues []string, count int) float64 {
	ctx, cancel := context.WithTimeout(a.b.Context(), *peakTime*2)
	defer cancel()
	began := time.Now()
	f := a.startFleet(on, queues)
	defer f.stop()
	arrived := f.await(ctx, count)
	return float64(arrived) / time.Since(began).Seconds()
}

// flood is a load of more HTTP publishes than a throttled database can store. To outrun one at full speed, the load
// generator would need so much CPU that it would measure its own delays.
type flood struct {
	rate  int
	sizes []int // of the payloads, in turn
}

// run measures what the flood does to the broker's memory and to its other clients.
func (load flood) run(a *arena, database *contestant) (rows []peakRow) {
	const quietRate = 10
	ctx := a.b.Context()
	a.withFleet(database, 50, func(on *contestant, f *fleet) {
		quiet := a.startFleet(on, a.declareQueues(on, "quiet", 1))
		defer quiet.stop()
		sendAcks := a.prepareAcks(on)
		stopThrottle := a.throttle(database)
		defer stopThrottle()
		before := quiet.offer(ctx, quietRate, *peakTime/5, smallPayload)
		memoryBefore := takePeakMemory(a.b, on.pid)

		var (
			others     sync.WaitGroup
			during     *offered
			failedAcks int64
		)
		stopChecks := a.watchReadiness(on)
		others.Go(func() { during = quiet.offer(ctx, quietRate, *peakTime, smallPayload) })
		others.Go(func() { failedAcks = sendAcks() })
		flooded := f.offer(ctx, scaled(load.rate), *peakTime, load.sizes...)
		others.Wait()
		unready := stopChecks()
		rows = []peakRow{
			{"the broker's peak memory, before and during the flood", fmt.Sprintf("%d MB, %d MB", memoryBefore/1e6, takePeakMemory(a.b, on.pid)/1e6)},
			flooded.publishesRow("the flood's publishes"),
			{"publishes for which the load generator was on time", flooded.punctuality()},
			{"the flood's deliveries", throughput.format(flooded.deliveries)},
			during.publishesRow("a quiet queue's publishes"),
			ratioRow("median latency of those stored, during ÷ before the flood", latency, during.storedLatency(), before.storedLatency()),
			zeroRow("refused or failed acks", failedAcks),
			zeroRow("disconnections of workers", f.disconnects.Load()+quiet.disconnects.Load()),
			zeroRow("failed `/readyz`", unready),
		}
	})
	return rows
}

func (o *offered) publishesRow(title string) peakRow {
	stored, refused := o.stored.Load(), o.refused.Load()
	return peakRow{title + ": stored, refused, neither", fmt.Sprintf("%d, %d, %d", stored, refused, int64(o.scheduled)-stored-refused)}
}

// prepareAcks leases messages. send acks them over HTTP, on a timetable that lasts TIME, and counts the failed requests.
func (a *arena) prepareAcks(on *contestant) (send func() int64) {
	const rate, batch = 5, 20
	queue := a.declareQueues(on, "leased", 1)[0]
	receipts := make([][]string, rate*int(math.Ceil(peakTime.Seconds())))
	a.fillQueue(on, queue, batch*len(receipts), time.Time{})
	for n := range receipts {
		deliveries, err := on.http.Poll(a.b.Context(), queue, api.PollRequest{Max: batch, Lease: api.Duration(time.Hour)})
		require.NoError(a.b, expectMessages(batch, len(deliveries), err))
		for _, d := range deliveries {
			receipts[n] = append(receipts[n], d.Receipt)
		}
	}
	return func() int64 {
		var failed atomic.Int64
		onTimetable(a.b.Context(), rate, *peakTime, func(n int, _ time.Time) {
			ctx, cancel := context.WithTimeout(a.b.Context(), 30*time.Second) // the default lease
			defer cancel()
			if _, err := on.http.Ack(ctx, queue, receipts[n]...); err != nil {
				failed.Add(1)
			}
		})
		return failed.Load()
	}
}

// besideImport measures a quiet queue while 32 clients keep publishing batches of 1,000 messages to another one.
func (a *arena) besideImport(database *contestant) (rows []peakRow) {
	const quietRate = 10
	a.withFleet(database, 1, func(on *contestant, quiet *fleet) {
		queue := a.declareQueues(on, "import", 1)[0]
		batch := client.Batch{Messages: slices.Repeat([]api.Message{{Payload: bench.Payload(time.Now(), smallPayload)}}, 1000)}
		var imported atomic.Int64
		began := time.Now()
		stopImport := a.inBackground(32, func(ctx context.Context, _ int) {
			for ctx.Err() == nil {
				if _, err := on.http.PublishBatch(ctx, queue, batch); err == nil {
					imported.Add(int64(len(batch.Messages)))
				}
			}
		})
		beside := quiet.offer(a.b.Context(), quietRate, *peakTime, smallPayload)
		stopImport()
		rate := float64(imported.Load()) / time.Since(began).Seconds()
		rows = []peakRow{{"a quiet queue's median latency, and the import's throughput", latency.format(beside.latency()) + ", " + throughput.format(rate)}}
	})
	return rows
}

// ceilings compares the highest throughput with 1, 100 and 1,000 busy queues.
func (a *arena) ceilings(database *contestant) []peakRow {
	one, latencyOfOne := a.ceiling(database, 1)
	hundred, latencyOfHundred := a.ceiling(database, 100)
	thousand, latencyOfThousand := a.ceiling(database, 1000)
	return []peakRow{
		ratioRow("highest throughput, 100 queues ÷ one", throughput, hundred, one),
		ratioRow("median latency at that throughput, 100 queues ÷ one", latency, latencyOfHundred, latencyOfOne),
		ratioRow("highest throughput, 1,000 queues ÷ one", throughput, thousand, one),
		ratioRow("median latency at that throughput, 1,000 queues ÷ one", latency, latencyOfThousand, latencyOfOne),
	}
}

// ceiling raises the rate in steps of 20%, and returns the most deliveries per second of any step, with its latency. It stops
// when the deliveries have fallen behind twice in a row, because a single stall can spoil one step.
func (a *arena) ceiling(database *contestant, queues int) (highest, medianLatency float64) {
	a.withFleet(database, queues, func(_ *contestant, f *fleet) {
		for rate, behind := scaled(1000), 0; behind < 2; rate += max(1, rate/5) {
			step := f.offer(a.b.Context(), rate, *peakTime/5, smallPayload)
			delivered := min(step.deliveries, float64(rate)) // any excess is a backlog from the step's start
			if delivered > highest {
				highest = delivered
				medianLatency = step.latency()
			}
			behind++
			if step.deliveries >= 0.9*float64(rate) {
				behind = 0
			}
		}
	})
	return highest, medianLatency
}
