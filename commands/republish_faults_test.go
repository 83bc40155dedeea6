package commands_test

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// A message has to wait, because another transaction publishes under its key or to its
// stream. No later message overtakes it.
func TestRepublishWaitsForPublishers(t *testing.T) {
	t.Parallel()
	for _, target := range []string{spec.FIFO, spec.Stream} {
		t.Run(target, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("from", spec.Standard, commands.PolicyPatch{})
			b.declareAny("to", target)
			b.publish("from", inTurns(6, 3)...)
			open, err := b.pool.Begin(ctx)
			require.NoError(t, err)
			_, err = open.Exec(ctx, `select leat.publish('to', 'open', 'k.1')`)
			require.NoError(t, err)
			seen := make(chan int64, 100)
			done := make(chan error, 1)
			go func() {
				req := whole("from", "to")
				req.Progress = func(r eventstore.Republish) { seen <- r.Messages }
				_, err := b.Republish(ctx, req)
				done <- err
			}()
			require.Zero(t, <-seen)
			if target == spec.FIFO {
				require.EqualValues(t, 1, <-seen, "up to the one that waits")
				require.Equal(t, []string{"0"}, b.contents())
			}
			require.NoError(t, open.Commit(ctx))
			require.NoError(t, <-done)
			require.Equal(t, numbered(6), b.contents())
			b.verify()
		})
	}
}

// The caller that resumes a republish runs it. The caller that ran it before has to stop.
func TestRepublishIsTakenOver(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("from", spec.Standard, commands.PolicyPatch{})
	b.stream("to", commands.PolicyPatch{})
	b.publish("from", inTurns(10, 2)...)
	req := whole("from", "to")
	req.Rate = 50 // 5 messages in each page
	var taken eventstore.Republish
	req.Progress = func(r eventstore.Republish) {
		if r.Messages == 5 {
			var err error
			taken, err = b.ResumeRepublish(ctx, commands.ResumeRequest{ID: r.ID, Actor: "other"})
			require.NoError(t, err)
		}
	}
	began := time.Now()
	_, err := b.Republish(ctx, req)
	require.Equal(t, domain.RepublishTaken, refusal(t, err).Code)
	require.GreaterOrEqual(t, time.Since(began), 100*time.Millisecond, "the rate")
	require.EqualValues(t, 10, taken.Messages)
	again, err := b.ResumeRepublish(ctx, commands.ResumeRequest{ID: taken.ID})
	require.NoError(t, err)
	require.True(t, again.Finished)
	require.Equal(t, numbered(10), b.contents())
	require.Equal(t, []string{"republish.started", "republish.advanced", "republish.resumed", "republish.finished"},
		texts(t, b.pool, `select e.kind::text from leat.events e where e.kind::text like 'republish.%' order by e.position`))
	b.verify()
}

// G2: a republish is killed at random moments, with its connection or its server, and resumed.
// It has published each message once, in order.
func TestG2RepublishIsResumed_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	b := wired(t, server.URL())
	pool := b.pool
	b.declare("from", spec.FIFO, commands.PolicyPatch{})
	b.stream("to", commands.PolicyPatch{})
	const messages = 240
	b.publish("from", inTurns(messages, 5)...)
	// The last statement of a page fails now and then. Then the whole page is rolled back.
	exec(t, pool, `create function leat.fail_at_random() returns trigger language plpgsql as $$
		begin
			if random() < 0.2 then
				raise exception 'injected' using errcode = 'XX000';
			elsif random() < 0.1 then
				perform pg_terminate_backend(pg_backend_pid());
			end if;
			return new;
		end $$`)
	exec(t, pool, `create trigger fail before update on leat.republishes for each row when (new.run = old.run) execute function leat.fail_at_random()`)
	var (
		id       domain.Position
		killedAt int64
	)
	progress := func(r eventstore.Republish) {
		if id = r.ID; killedAt == 0 && r.Messages > messages/3 {
			killedAt = r.Messages
			server.Kill()
			require.NoError(t, server.Restart(ctx))
			insist(t, pool, `select`)
		}
	}
	req := whole("from", "to")
	req.Rate = 200 // many small pages
	req.Progress = progress
	// The calls get more and more time, because a page on a new connection may need longer than the first ones have.
	for longest, deadline := 400*time.Millisecond, time.Now().Add(3*timeout); ; longest += 50 * time.Millisecond {
		var err error
		call, cancel := context.WithTimeout(ctx, rand.N(longest))
		if id == 0 {
			_, err = b.Republish(call, req)
		} else {
			_, err = b.ResumeRepublish(call, commands.ResumeRequest{ID: id, Progress: progress})
		}
		cancel()
		if err == nil {
			break
		}
		require.True(t, time.Now().Before(deadline), "%v", err)
	}
	require.NotZero(t, killedAt)
	require.Less(t, killedAt, int64(messages))
	require.Equal(t, numbered(messages), b.contents())
	require.Empty(t, texts(t, pool, `select v::text from leat_core.verify_streams() v`))
}
