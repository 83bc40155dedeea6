//go:build unix

package system

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// logFollower tails the event log, switching between brokers. After each reconnect, it resumes from the last position
// that it saw.
type logFollower struct {
	*torture
	seen []string
	last atomic.Int64
}

// eventIdentity leaves out the payload, which may be erased later.
func eventIdentity(e api.Event) string {
	return fmt.Sprint(e.Position, " ", e.Kind, " ", e.At.UTC(), " ", e.Messages)
}

func (t *torture) followLog(ctx context.Context, running *sync.WaitGroup) *logFollower {
	f, r := &logFollower{torture: t}, t.random("log")
	running.Go(func() {
		for ; ctx.Err() == nil; t.pause(ctx, 20*time.Millisecond) {
			f.follow(ctx, t.any(r))
		}
	})
	return f
}

func (f *logFollower) follow(ctx context.Context, c *client.Client) {
	ctx, cancel := context.WithTimeout(ctx, 2*callWithin)
	defer cancel()
	for e, err := range c.StreamEvents(ctx, client.EventsFilter{From: domain.Position(f.last.Load() + 1), Follow: true}) {
		if err != nil {
			f.refused(err)
			return
		}
		f.seen = append(f.seen, eventIdentity(e))
		f.last.Store(int64(e.Position))
	}
}

// finish waits until the follower has reached the current end of the log.
func (f *logFollower) finish() {
	f.Helper()
	var end int64
	require.NoError(f, f.pool.QueryRow(f.Context(), `select max(position) from leat.events`).Scan(&end))
	require.Eventually(f, func() bool { return f.last.Load() >= end }, 2*timeout, 50*time.Millisecond, "the follower of the log does not reach %d", end)
}

// check requires that the follower saw a prefix of the final log: no event that was taken back, and no gap.
func (f *logFollower) check() {
	f.Helper()
	left := f.seen
	for e, err := range f.clients[0].StreamEvents(f.Context(), client.EventsFilter{}) {
		require.NoError(f, err)
		if len(left) == 0 {
			break
		}
		if logged := eventIdentity(e); logged != left[0] {
			f.violation(0, "the follower of the log saw %s, where the log has %s", left[0], logged)
			return
		}
		left = left[1:]
	}
	if len(left) > 0 {
		f.violation(0, "the follower of the log saw %s, beyond the end of the log", left[0])
	}
	f.count("events followed in the log", len(f.seen))
}
