package sandbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/leattest"
	"leat/eventstore/domain"
)

// serve runs a sandbox for the test kit.
func serve(t testing.TB) string {
	t.Helper()
	ctx, stop := context.WithCancel(context.WithoutCancel(t.Context()))
	serving, ended := make(chan string, 1), make(chan struct{})
	go func() {
		defer close(ended)
		defer close(serving)
		assert.NoError(t, Run(ctx, Config{Logger: slog.New(slog.DiscardHandler), Serving: func(url string) { serving <- url }}))
	}()
	t.Cleanup(func() {
		stop()
		<-ended
	})
	url := <-serving
	require.NotEmpty(t, url)
	t.Setenv("LEAT_SANDBOX_URL", url)
	return url
}

const configuration = `
channels:
  orders: {kind: stream}
  jobs: {mode: fifo, policy: {maxDeliveries: 3, retry: {baseDelay: 1h}, circuit: {coolDown: 0s}}}
  results: {}
links:
  - {source: orders, target: jobs}
schedules:
  leap: {cron: "0 3 29 2 *", channel: results, payload: {n: 29}}
users:
  ann: {role: admin}
`

func file(t testing.TB, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "app.yml")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

// recorder is a testing.TB that captures the failures reported by the test kit, instead of failing the real test.
type recorder struct {
	testing.TB
	failure string
}

func (r *recorder) Fatalf(format string, args ...any) {
	r.failure = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func (r *recorder) Errorf(format string, args ...any) { r.failure += fmt.Sprintf(format, args...) }

func (r *recorder) failureOf(do func()) string {
	r.failure = ""
	done := make(chan struct{})
	go func() {
		defer close(done)
		do()
	}()
	<-done
	return r.failure
}

const day = 24 * time.Hour

func later(t *testing.T, b *leattest.Broker, queue, key string, payload any, delay time.Duration) domain.MessageID {
	t.Helper()
	m, err := client.Encode(payload, "")
	assert.NoError(t, err)
	m.RoutingKey, m.Delay, m.Headers = key, api.Duration(delay), []byte(`{"n":1}`)
	published, err := b.Client.Publish(t.Context(), queue, m)
	assert.NoError(t, err)
	return published.MessageID
}

func TestKit_System(t *testing.T) {
	url, config := serve(t), file(t, configuration)
	type job struct{ N int }
	forward := func(b *leattest.Broker) func(context.Context, api.Delivery) error {
		return func(ctx context.Context, d api.Delivery) error {
			var j job
			if err := client.Decode(d.Content, &j); err != nil || d.Attempt < j.N {
				return errors.Join(err, errors.New("not yet"))
			}
			_, err := b.Client.Publish(ctx, "results", api.Message{Payload: d.Payload})
			return err
		}
	}

	t.Run("drain", func(t *testing.T) {
		r := &recorder{TB: t}
		b := leattest.New(r, config)
		require.Empty(t, r.failureOf(func() {
			b.Publish("orders", "ann", job{2})
			b.Publish("orders", "bob", job{9})
			assert.Equal(t, 2+3, b.Drain("jobs", forward(b)))
			b.AssertPublished("jobs", job{2}, job{9})
			assert.Equal(t, []domain.MessageID{b.Published("jobs")[0].MessageID}, b.Published("results")[0].CausedBy)

			// Drain does not skip a delay set by the publisher, so later messages with the same routing key stay
			// blocked too.
			_, err := b.Client.Publish(t.Context(), "jobs", api.Message{RoutingKey: "eve", Payload: []byte(`{"N":0}`), Delay: api.Duration(time.Hour)})
			assert.NoError(t, err)
			b.Publish("jobs", "eve", job{1})
			assert.Zero(t, b.Drain("jobs", forward(b)))
			assert.Equal(t, 1, b.SkipDelays())
			assert.Equal(t, 2, b.Drain("jobs", forward(b)))

			// Rescheduling a failed message replaces its retry backoff with an explicit delay, which Drain must not
			// skip.
			late := b.Publish("jobs", "joe", job{})
			polled, err := b.Client.Poll(t.Context(), "jobs", api.PollRequest{Wait: api.Duration(30 * time.Second)}) // the last drain may still hold it
			assert.NoError(t, err)
			_, err = b.Client.Nack(t.Context(), "jobs", api.NackRequest{Receipts: []string{polled[0].Receipt}})
			assert.NoError(t, err)
			_, err = b.Client.AlterMessage(t.Context(), "jobs", late, api.MessagePatch{Delay: new(api.Duration(time.Hour))})
			assert.NoError(t, err)
			assert.Zero(t, b.Drain("jobs", forward(b)))

			b.RunSchedule("leap")
			b.AssertPublished("results", job{2}, job{0}, job{1}, map[string]any{"n": 29})
		}))
		assert.Regexp(t, `(?s)expected 1 message in results\n  {"N":7}\nbut it got 4 messages\n  {"N":2} .*dead letters:\n  {"N":9} .*3 attempts: not yet`,
			r.failureOf(func() { b.AssertPublished("results", job{7}) }))
		assert.Contains(t, r.failureOf(func() { b.AssertPublished("typo") }), "channel_not_found")
		assert.Contains(t, r.failureOf(func() { b.Drain("typo", forward(b)) }), "channel_not_found")
		b.Timeout = time.Millisecond
		assert.Regexp(t, `(?s)results was not drained within 1ms.*"n": ?29`, r.failureOf(func() {
			b.Drain("results", func(context.Context, api.Delivery) error { return client.ErrRelease })
		}))
	})

	t.Run("wait", func(t *testing.T) {
		r := &recorder{TB: t}
		t.Cleanup(func() { assert.NotContains(t, r.failure, "a worker") })
		b := leattest.New(r, config)
		b.Go(func(ctx context.Context) error {
			return b.Client.Consume(ctx, "jobs", client.ConsumeConfig{}, forward(b))
		})
		b.Go(func(ctx context.Context) error {
			return b.Client.Consume(ctx, "results", client.ConsumeConfig{}, func(context.Context, api.Delivery) error { return nil })
		})
		require.Empty(t, r.failureOf(func() {
			b.Wait(b.Publish("orders", "ann", job{3}))
			assert.Equal(t, "acked", b.Published("results")[0].State)
		}))
		assert.Contains(t, r.failureOf(func() { b.Wait(b.Publish("orders", "ann", job{9})) }), "not yet")

		b.Timeout = time.Hour
		first := later(t, b, "jobs", "bob", job{}, 2*day)
		assert.Contains(t, r.failureOf(func() { b.Wait(b.Publish("jobs", "bob", job{})) }), fmt.Sprint("waits behind message ", first))
	})

	t.Run("a failed worker ends a wait", func(t *testing.T) {
		r := &recorder{TB: t}
		b := leattest.New(r, config)
		b.Timeout = time.Hour
		b.Go(func(ctx context.Context) error {
			return b.Client.Consume(ctx, "typo", client.ConsumeConfig{}, forward(b))
		})
		assert.Regexp(t, "a worker failed.*typo", r.failureOf(func() { b.Wait(b.Publish("jobs", "", job{})) }))
	})

	t.Run("skipping time", func(t *testing.T) {
		r := &recorder{TB: t}
		b := leattest.New(r, config)
		var (
			mu   sync.Mutex
			seen []string
		)
		note := func(ctx context.Context, d api.Delivery) (err error) {
			if string(d.Payload) == `"d"` {
				<-time.After(500 * time.Millisecond) // the next message would overtake it, if it were not held
			}
			mu.Lock()
			defer mu.Unlock()
			if seen = append(seen, strings.Trim(string(d.Payload), `"`)); string(d.Payload) == `"pay"` {
				_, err = b.Client.Cancel(ctx, "results", d.RoutingKey)
			}
			return err
		}
		require.Empty(t, r.failureOf(func() {
			later(t, b, "results", "ann", "suspend", 14*day)
			later(t, b, "results", "ann", "warn", 10*day)
			later(t, b, "results", "ann", "remind", 3*day)
			assert.Zero(t, b.SkipDelaysBy(2*day))
			assert.Equal(t, 1, b.SkipDelaysBy(day))
			assert.Equal(t, 1, b.Drain("results", note))
			assert.Equal(t, 2, b.SkipDelays())
			assert.Equal(t, 2, b.Drain("results", note))

			later(t, b, "results", "bob", "pay", 5*day)
			later(t, b, "results", "bob", "suspend", 14*day)
			b.SkipDelays()
			b.Drain("results", note)
			assert.Equal(t, []string{"remind", "warn", "suspend", "pay"}, seen)
			b.AssertUncancelled("results", leattest.Expected{Payload: "suspend", Key: "ann", Delay: new(14 * day)}, "warn", "remind",
				leattest.Expected{Payload: "pay", Headers: map[string]any{"n": 1}})
		}))
		for _, wrong := range []leattest.Expected{{Key: "ann"}, {Delay: new(4 * day)}, {Delay: new(time.Duration)}, {Headers: map[string]any{"n": 2}}} {
			wrong.Payload = "pay"
			assert.Contains(t, r.failureOf(func() { b.AssertUncancelled("results", "suspend", "warn", "remind", wrong) }), `headers {"n": 1}, delay 120h`)
		}
		assert.Contains(t, r.failureOf(func() { b.SkipDelaysBy(-day) }), "negative")

		// With workers, the order holds across queues too. In a FIFO key, it is still that of the publishes.
		require.Empty(t, r.failureOf(func() {
			for _, queue := range []string{"jobs", "results"} {
				b.Go(func(ctx context.Context) error { return b.Client.Consume(ctx, queue, client.ConsumeConfig{}, note) })
				b.Wait(b.Publish(queue, "", "connected"))
			}
			last := later(t, b, "results", "", "e", 9*day)
			later(t, b, "jobs", "eve", "c", 4*day)
			later(t, b, "jobs", "eve", "d", day)
			later(t, b, "results", "", "b", 3*day)
			later(t, b, "jobs", "joe", "a", 2*day)
			assert.Equal(t, 5, b.SkipDelays())
			b.Wait(last)
		}))
		mu.Lock()
		defer mu.Unlock()
		assert.Equal(t, []string{"a", "b", "c", "d", "e"}, seen[6:])
	})

	t.Run("default retries and cool-downs", func(t *testing.T) {
		r := &recorder{TB: t}
		b := leattest.New(r, file(t, "channels: {jobs: {mode: fifo}, results: {}}"))
		succeed := func(context.Context, api.Delivery) error { return nil }
		require.Empty(t, r.failureOf(func() {
			b.Publish("jobs", "ann", job{99})
			assert.Equal(t, 20, b.Drain("jobs", forward(b)))
			b.Publish("jobs", "ann", job{})
			b.SkipDelaysBy(3 * time.Minute)
			assert.Zero(t, b.Drain("jobs", succeed))
			b.SkipDelaysBy(3 * time.Minute)
			assert.Equal(t, 1, b.Drain("jobs", forward(b)), "the probe fails")
			assert.Zero(t, b.SkipDelays())
			assert.Equal(t, 2, b.Drain("jobs", succeed), "the probe, and the message that was held behind it")

			b.Publish("jobs", "bob", job{})
			b.Drain("jobs", func(context.Context, api.Delivery) error { return client.DeadLetter(errors.New("down")) })
			held := b.Publish("jobs", "bob", job{})
			b.SkipDelays()
			b.Go(func(ctx context.Context) error { return b.Client.Consume(ctx, "jobs", client.ConsumeConfig{}, succeed) })
			b.Wait(held)
		}))
	})

	t.Run("draining a stream", func(t *testing.T) {
		r := &recorder{TB: t}
		b := leattest.New(r, config)
		handle := func(_ context.Context, m client.Message) error {
			if m.RoutingKey == "bad" {
				return errors.New("no such customer")
			}
			return nil
		}
		subscribe := func(config client.SubscribeConfig) func(context.Context) error {
			return func(ctx context.Context) error { return b.Client.Subscribe(ctx, "orders", config, handle) }
		}
		require.Empty(t, r.failureOf(func() {
			assert.Zero(t, b.DrainStream("orders", "totals", handle))
			b.Publish("orders", "ann", job{})
			b.Publish("orders", "bob", job{})
			assert.Equal(t, 2, b.DrainStream("orders", "totals", handle))
			b.DrainPoint("orders", "group", subscribe(client.SubscribeConfig{Point: "group", From: "earliest", Partitions: 8}))
			b.Publish("orders", "bad", job{})
		}))
		assert.Contains(t, r.failureOf(func() { b.DrainStream("orders", "totals", handle) }), "no such customer")
		_, err := b.Client.AlterPoint(t.Context(), "orders", "totals", api.PointPatch{MaxAttempts: new(20)}) // backoffs of 7 minutes
		require.NoError(t, err)
		assert.Contains(t, r.failureOf(func() {
			b.DrainPoint("orders", "totals", subscribe(client.SubscribeConfig{Point: "totals", ReportFailures: true}))
		}), "no such customer")
	})

	t.Run("a worker that ignores its context fails the test", func(t *testing.T) {
		r, release := &recorder{TB: t}, make(chan error)
		t.Cleanup(func() {
			close(release)
			assert.Contains(t, r.failure, "a worker does not stop")
		})
		b := leattest.New(r, "")
		b.Timeout = time.Millisecond
		b.Go(func(context.Context) error { return <-release })
	})

	t.Run("brokers are separate, and end with their tests", func(t *testing.T) {
		b := leattest.New(t, config)
		t.Run("other", func(t *testing.T) { leattest.New(t, config).Publish("orders", "", 1) })
		b.AssertPublished("orders")
		db, err := pgx.Connect(t.Context(), b.DatabaseURL)
		require.NoError(t, err)
		defer db.Close(t.Context())
		application, err := pgx.Connect(t.Context(), b.ApplicationURL())
		require.NoError(t, err)
		defer application.Close(t.Context())
		require.Equal(t, db.Config().Database, application.Config().Database)
		_, err = db.Exec(t.Context(), `create table fixtures (id serial)`)
		require.NoError(t, err)
		_, err = application.Exec(t.Context(), `insert into fixtures default values; create schema shop; create table carts (); select leat.publish('orders', '1')`)
		require.NoError(t, err)
		_, err = application.Exec(t.Context(), `table leat.users`)
		require.ErrorContains(t, err, "permission denied")
		require.Eventually(t, func() bool {
			var n int
			return db.QueryRow(t.Context(), `select count(*) from pg_database where datname ~ '^sandbox_\d'`).Scan(&n) == nil && n == 1
		}, time.Minute, 10*time.Millisecond)
		var schema string
		require.NoError(t, db.QueryRow(t.Context(), `select current_schema()`).Scan(&schema))
		assert.Equal(t, "public", schema)
	})

	t.Run("refusals", func(t *testing.T) {
		r := &recorder{TB: t}
		assert.Regexp(t, `(?s)apply the configuration.*knd`, r.failureOf(func() { leattest.New(r, file(t, "channels:\n  q: {knd: stream}\n")) }))

		request, err := http.NewRequest(http.MethodPost, url+"/brokers", nil)
		require.NoError(t, err)
		request.Header.Set("Origin", "https://shop.example")
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		assert.Equal(t, http.StatusForbidden, response.StatusCode)

		t.Setenv("LEAT_SANDBOX_URL", leattest.New(t, "").Client.URL())
		assert.Contains(t, r.failureOf(func() { leattest.New(r, "") }), "is not a leat sandbox")
	})
}

func TestMatches(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		expected, got string
		matches       bool
	}{
		{`{"a":{"b":1}}`, `{"c":2,"a":{"d":3,"b":1.0}}`, true},
		{`[{"a":1}]`, `[{"a":1,"b":2}]`, true},
		{`[1]`, `[1,2]`, false},
		{`{"a":null}`, `{}`, false},
		{`{}`, `[]`, false},
		{`null`, `{}`, false},
		{`1`, `"1"`, false},
		{`9007199254740993`, `9007199254740992`, false},
		{`"plain text"`, `plain text`, true},
	} {
		got := api.StoredMessage{Content: leattest.Delivery(t, []byte(c.got)).Content}
		got.ContentType = api.ContentJSON
		assert.Equal(t, c.matches, matches(expectedMessage{Payload: []byte(c.expected)}, receivedMessage{StoredMessage: got}), "%s and %s", c.expected, c.got)
	}
}

// BenchmarkBrokerPerTest measures what the kit adds to a test: a broker with a configuration, and the end of the previous one.
func BenchmarkBrokerPerTest(b *testing.B) {
	serve(b)
	config := file(b, configuration)
	for b.Loop() {
		test := &shortTest{TB: b}
		leattest.New(test, config)
		for _, end := range test.cleanups {
			end()
		}
	}
}

type shortTest struct {
	testing.TB
	cleanups []func()
}

func (t *shortTest) Cleanup(end func()) { t.cleanups = append(t.cleanups, end) }
