package integration_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/streamfake"
	"leat/api/ws"
	"leat/eventstore/domain"
)

// river is a test fixture: an in-memory stream, and a client that connects to it through a proxy.
type river struct {
	*client.Client
	stream *streamfake.Stream
	proxy  *proxy
}

const riverEpoch = 7

func newRiver(t *testing.T) *river {
	t.Helper()
	stream := streamfake.New("s", riverEpoch)
	server := ws.New(ws.Config{
		Streams: stream, Logger: slog.New(slog.DiscardHandler), Heartbeat: 50 * time.Millisecond,
	})
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := server.Subscribe(context.Background(), w, r, subscribeRequest(r), func(ws.Summary) {}); err != nil {
			t.Errorf("subscribe: %v", err)
		}
	}))
	p := newProxy(t, web.URL)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		require.NoError(t, server.Shutdown(ctx))
		web.Close()
	})
	return &river{connect(t, p.url()), stream, p}
}

func subscribeRequest(r *http.Request) domain.SubscribeRequest {
	query := r.URL.Query()
	request := domain.SubscribeRequest{
		Stream: strings.Split(r.URL.Path, "/")[3], Point: query.Get("point"), Member: query.Get("member"), Pattern: query.Get("key"),
	}
	request.Window, _ = strconv.Atoi(query.Get("window"))
	epoch, _ := strconv.Atoi(query.Get("epoch"))
	request.Start.Epoch = domain.Position(epoch)
	switch from := query.Get("from"); from {
	case "":
	case "earliest":
		request.Start.Kind = domain.StartEarliest
	default:
		n, _ := strconv.Atoi(from)
		request.Start.Kind, request.Start.Offset = domain.StartOffset, domain.Offset(n)
	}
	return request
}

func (r *river) publish(from, to int) {
	for n := from; n < to; n++ {
		r.stream.Publish(strconv.Itoa(n))
	}
}

// seen collects offsets.
type seen struct {
	mu      sync.Mutex
	offsets []int
}

func (s *seen) add(m client.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.offsets = append(s.offsets, int(m.Offset))
}

func (s *seen) len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.offsets)
}

// each checks that the offsets from 0 to n-1 came once and in order.
func (s *seen) each(t *testing.T, n int) {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, offset := range s.offsets {
		require.Equal(t, i, offset)
	}
	require.Len(t, s.offsets, n)
}

// subscribe runs a subscription until the test or stop ends it.
func (r *river) subscribe(t *testing.T, config client.SubscribeConfig, handle func(context.Context, client.Message) error) (stop func() error) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- r.Subscribe(ctx, "s", config, handle) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-done
	})
	t.Cleanup(func() { _ = stop() })
	return stop
}

func TestSubscribe(t *testing.T) {
	t.Parallel()
	r := newRiver(t)
	r.publish(0, 3)
	var got seen
	config := client.SubscribeConfig{From: "earliest", Point: "p"}
	stop := r.subscribe(t, config, func(_ context.Context, m client.Message) error {
		require.Equal(t, strconv.Itoa(int(m.Offset)), string(m.Bytes()))
		require.Equal(t, api.StreamPosition{Epoch: riverEpoch, Offset: m.Offset}, m.Position())
		got.add(m)
		return nil
	})
	require.Eventually(t, func() bool { return r.stream.Committed("p") == 3 }, timeout, time.Millisecond)
	r.publish(3, 10)
	require.Eventually(t, func() bool { return got.len() == 10 }, timeout, time.Millisecond)
	require.NoError(t, stop())
	got.each(t, 10)
	require.EqualValues(t, 10, r.stream.Committed("p"), "the end commits")
	require.Eventually(t, func() bool { return r.stream.Subscribers() == 0 }, timeout, time.Millisecond)

	// A new subscription to the same replication point resumes after the last commit.
	r.publish(10, 20)
	require.NoError(t, r.Subscribe(t.Context(), "s", config, func(_ context.Context, m client.Message) error {
		got.add(m)
		if m.Offset == 14 {
			return client.ErrStop
		}
		return nil
	}))
	got.each(t, 15)
	require.EqualValues(t, 15, r.stream.Committed("p"))
}

// Batches contain the available messages, up to MaxBatch.
func TestSubscribeBatches(t *testing.T) {
	t.Parallel()
	r := newRiver(t)
	r.publish(0, 500)
	var got seen
	largest := 0
	err := r.SubscribeBatches(t.Context(), "s", client.SubscribeConfig{From: "earliest", MaxBatch: 64}, func(_ context.Context, batch []client.Message) error {
		largest = max(largest, len(batch))
		for _, m := range batch {
			got.add(m)
		}
		if got.len() == 500 {
			return client.ErrStop
		}
		return nil
	})
	require.NoError(t, err)
	got.each(t, 500)
	require.Equal(t, 64, largest)
}

// However its connections break, a subscriber gets every message exactly once, with or without a replication point.
func TestSubscribeReconnects(t *testing.T) {
	t.Parallel()
	for _, point := range []string{"", "p"} {
		for _, concurrency := range []int{1, 4} {
			t.Run(fmt.Sprintf("point %q, %d at once", point, concurrency), func(t *testing.T) {
				t.Parallel()
				r := newRiver(t)
				r.publish(0, 10)
				var got seen
				lost := make(chan error, 1000)
				stop := r.subscribe(t, client.SubscribeConfig{
					From: "earliest", Point: point, Window: 20, Silence: 300 * time.Millisecond, Concurrency: concurrency,
					OnLost: func(err error, _ time.Duration) { lost <- err },
				}, func(_ context.Context, m client.Message) error {
					got.add(m)
					return nil
				})
				const all = 300
				breaks := []func(){r.proxy.cut, r.proxy.stall, r.proxy.halfOpen, r.proxy.cut}
				for i := range len(breaks) {
					require.Eventually(t, func() bool { return got.len() >= 10+i*40 }, timeout, time.Millisecond)
					r.publish(10+i*40, 30+i*40)
					breaks[i]()
					r.publish(30+i*40, 50+i*40)
					select {
					case err := <-lost:
						require.Error(t, err)
					case <-time.After(timeout):
						t.Fatal("nobody noticed")
					}
				}
				r.publish(10+len(breaks)*40, all)
				require.Eventually(t, func() bool { return got.len() >= all }, timeout, time.Millisecond)
				require.NoError(t, stop())
				got.each(t, all)
				if point != "" {
					require.EqualValues(t, all, r.stream.Committed(point))
				}
			})
		}
	}
}

// Handlers may finish out of order. The client commits a message only after all
// earlier ones were handled.
func TestCommitsContiguousPrefix(t *testing.T) {
	t.Parallel()
	r := newRiver(t)
	r.stream.PublishKeys("a", "b", "slow", "b", "a", "slow", "c")
	release := make(chan struct{})
	var got seen
	stop := r.subscribe(t, client.SubscribeConfig{From: "earliest", Point: "p", Concurrency: 3}, func(_ context.Context, m client.Message) error {
		if m.RoutingKey == "slow" {
			<-release
		}
		got.add(m)
		return nil
	})
	require.Eventually(t, func() bool { return got.len() == 5 && r.stream.Committed("p") == 2 }, timeout, time.Millisecond)
	r.proxy.cut()
	r.stream.PublishKeys("c", "slow")
	require.Eventually(t, func() bool { return got.len() == 6 }, timeout, time.Millisecond, "others go on over a new connection")
	require.EqualValues(t, 2, r.stream.Committed("p"))
	close(release)
	require.Eventually(t, func() bool { return r.stream.Committed("p") == 9 }, timeout, time.Millisecond)
	require.NoError(t, stop())
	require.Len(t, got.offsets, 9, "each once")
	slow := []int{}
	for _, offset := range got.offsets {
		if offset == 2 || offset == 5 || offset == 8 {
			slow = append(slow, offset)
		}
	}
	require.Equal(t, []int{2, 5, 8}, slow, "a key has an order")
}

// An error of the handler ends the subscription. The messages before it are committed.
func TestSubscribeHandlerFails(t *testing.T) {
	t.Parallel()
	boom := errors.New("boom")
	for name, fail := range map[string]func() error{
		"error": func() error { return boom },
		"panic": func() error { panic("boom") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRiver(t)
			r.publish(0, 10)
			err := r.Subscribe(t.Context(), "s", client.SubscribeConfig{From: "earliest", Point: "p", CommitEvery: 100}, func(_ context.Context, m client.Message) error {
				if m.Offset == 4 {
					return fail()
				}
				return nil
			})
			require.ErrorContains(t, err, "boom")
			require.ErrorContains(t, err, "offset 4")
			require.EqualValues(t, 4, r.stream.Committed("p"))
		})
	}
}

// If a subscription cannot continue, the error has the reason and the position for a new
// one.
func TestSubscribeEnds(t *testing.T) {
	t.Parallel()
	resume := &domain.StreamPosition{Epoch: 9, Offset: 3}
	for _, code := range []domain.Code{
		domain.PointTaken, domain.EpochChanged, domain.OffsetGone, domain.PointNotFound, domain.ChannelNotFound, domain.Internal,
	} {
		t.Run(string(code), func(t *testing.T) {
			t.Parallel()
			r := newRiver(t)
			done := make(chan error, 1)
			go func() {
				done <- r.Subscribe(t.Context(), "s", client.SubscribeConfig{Point: "p", Member: "m"}, func(context.Context, client.Message) error { return nil })
			}()
			require.Eventually(t, func() bool { return r.stream.Subscribers() == 1 }, timeout, time.Millisecond)
			r.stream.End(&domain.Error{Code: code, Message: "It is over.", Index: -1, Resume: resume})
			problem, ok := errors.AsType[*api.Problem](<-done)
			require.True(t, ok)
			require.Equal(t, code, problem.Code)
			require.EqualValues(t, 3, problem.Resume.Offset)
		})
	}
	t.Run("refused", func(t *testing.T) {
		t.Parallel()
		r := newRiver(t)
		err := r.Subscribe(t.Context(), "s", client.SubscribeConfig{From: "7"}, nil)
		problem, ok := errors.AsType[*api.Problem](err)
		require.True(t, ok, "%v", err)
		require.Equal(t, domain.OffsetAhead, problem.Code)
	})
	t.Run("nobody there", func(t *testing.T) {
		t.Parallel()
		err := connect(t, "http://127.0.0.1:1").Subscribe(t.Context(), "s", client.SubscribeConfig{FailFast: true}, nil)
		require.ErrorContains(t, err, "refused")
	})
	t.Run("passes", func(t *testing.T) {
		t.Parallel()
		r := newRiver(t)
		var got seen
		stop := r.subscribe(t, client.SubscribeConfig{}, func(_ context.Context, m client.Message) error {
			got.add(m)
			return nil
		})
		for i := range 3 {
			require.Eventually(t, func() bool { return r.stream.Subscribers() == 1 }, timeout, time.Millisecond)
			r.stream.End(&domain.Error{Code: domain.DatabaseUnavailable, Message: "Away.", Index: -1})
			r.publish(i, i+1)
			require.Eventually(t, func() bool { return got.len() == i+1 }, timeout, time.Millisecond)
		}
		require.NoError(t, stop())
		got.each(t, 3)
	})
}

// After a reset of the point, messages come again and are handled again.
func TestSubscribePointMoved(t *testing.T) {
	t.Parallel()
	for name, tell := range map[string]func(r *river){
		"told": func(r *river) {
			r.stream.End(&domain.Error{Code: domain.PointMoved, Message: "It was reset.", Index: -1})
		},
		"while away": func(r *river) { r.proxy.cut() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRiver(t)
			r.publish(0, 10)
			var got seen
			stop := r.subscribe(t, client.SubscribeConfig{From: "earliest", Point: "p", CommitEvery: 1}, func(_ context.Context, m client.Message) error {
				got.add(m)
				return nil
			})
			require.Eventually(t, func() bool { return r.stream.Committed("p") == 10 }, timeout, time.Millisecond)
			// The client sends the next commit only after the response to the first one.
			r.publish(10, 11)
			require.Eventually(t, func() bool { return r.stream.Committed("p") == 11 }, timeout, time.Millisecond)
			require.Eventually(t, func() bool { return r.stream.Subscribers() == 1 }, timeout, time.Millisecond)
			r.stream.MovePoint("p", 4)
			tell(r)
			require.Eventually(t, func() bool { return got.len() == 18 && r.stream.Committed("p") == 11 }, timeout, time.Millisecond)
			require.NoError(t, stop())
			require.Equal(t, []int{4, 5, 6, 7, 8, 9, 10}, got.offsets[11:])
		})
	}
}

// The client repeats a failed commit.
func TestCommitIsRepeated(t *testing.T) {
	t.Parallel()
	r := newRiver(t)
	r.stream.FailCommits(&domain.Error{Code: domain.DatabaseUnavailable, Message: "Away.", Index: -1})
	r.publish(0, 5)
	var got seen
	stop := r.subscribe(t, client.SubscribeConfig{From: "earliest", Point: "p", CommitEvery: 1}, func(_ context.Context, m client.Message) error {
		got.add(m)
		return nil
	})
	require.Eventually(t, func() bool { return got.len() == 5 }, timeout, time.Millisecond)
	require.Zero(t, r.stream.Committed("p"))
	r.stream.FailCommits(nil)
	require.Eventually(t, func() bool { return r.stream.Committed("p") == 5 }, timeout, time.Millisecond)
	require.NoError(t, stop())
}

// A subscriber that commits rarely does not stall on a full flow-control window.
func TestSubscribeCommitsRarely(t *testing.T) {
	t.Parallel()
	r := newRiver(t)
	r.publish(0, 100)
	var got seen
	config := client.SubscribeConfig{From: "earliest", Point: "p", Window: 4, CommitEvery: 80}
	handle := func(_ context.Context, m client.Message) error {
		got.add(m)
		return nil
	}
	stop := r.subscribe(t, config, handle)
	require.Eventually(t, func() bool { return got.len() == 100 && r.stream.Committed("p") >= 80 }, timeout, time.Millisecond)
	require.Less(t, int(r.stream.Committed("p")), 100)
	require.NoError(t, stop())
	require.EqualValues(t, 100, r.stream.Committed("p"))

	r.publish(100, 110)
	config.CommitEvery, config.CommitInterval = 0, 20*time.Millisecond
	stop = r.subscribe(t, config, handle)
	require.Eventually(t, func() bool { return r.stream.Committed("p") == 110 }, timeout, time.Millisecond)
	require.NoError(t, stop())

	r.publish(110, 120)
	config.NoCommit = true
	stop = r.subscribe(t, config, handle)
	require.Eventually(t, func() bool { return got.len() == 120 }, timeout, time.Millisecond)
	require.NoError(t, stop())
	require.EqualValues(t, 110, r.stream.Committed("p"))
}

// When a subscription stops, running handlers get the Grace period to finish, and are then cancelled.
func TestSubscribeGrace(t *testing.T) {
	t.Parallel()
	r := newRiver(t)
	r.publish(0, 2)
	started := make(chan struct{})
	stop := r.subscribe(t, client.SubscribeConfig{From: "earliest", Point: "p", Grace: 20 * time.Millisecond}, func(ctx context.Context, m client.Message) error {
		if m.Offset == 1 {
			close(started)
			<-ctx.Done()
			return ctx.Err()
		}
		return nil
	})
	<-started
	require.NoError(t, stop())
	require.EqualValues(t, 1, r.stream.Committed("p"))
}
