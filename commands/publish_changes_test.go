package commands_test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// A message is stored the same alone, in a batch and in a caller's transaction.
func TestPublishStoresTheSame(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("standard", spec.Standard, commands.PolicyPatch{})
	b.declare("fifo", spec.FIFO, commands.PolicyPatch{})
	b.stream("stream", commands.PolicyPatch{})
	for _, channel := range []string{"standard", "fifo", "stream"} {
		for i, m := range []commands.Message{
			{},
			{RoutingKey: "k", Payload: []byte("x"), ContentType: "text/plain", Headers: []byte(`{"a": 1}`)},
			{Payload: []byte("{}"), ContentType: commands.JSON, Headers: []byte(`{}`)},
		} {
			ids := slices.Concat(b.publish(channel, m), b.publish(channel, m, m))
			tx, err := b.pool.Begin(ctx)
			require.NoError(t, err)
			general, err := b.PublishTx(ctx, tx, commands.PublishRequest{Channel: channel, Actor: "producer", Messages: []commands.Message{m, m}})
			require.NoError(t, err)
			require.NoError(t, tx.Commit(ctx))
			ids = append(ids, general.Messages[0].MessageID, general.Messages[1].MessageID)
			require.Equal(t, []string{"5 1"}, texts(t, b.pool, `
				select count(*) || ' ' || count(distinct (e.kind, e.channel_id, e.routing_key, e.payload, e.content_type, e.headers, e.priority,
					e.due_at, e.expires_at, e.actor, e.data, e.message_ids))
				from leat.events e where e.position = any ($1)`, ids))
			if channel == "stream" {
				require.Equal(t, []string{fmt.Sprintf("{%d,%d,%d,%d,%d}", 5*i, 5*i+1, 5*i+2, 5*i+3, 5*i+4)}, texts(t, b.pool, `
					select array_agg(e.stream_offset order by e.position)::text from leat.events e where e.position = any ($1)`, ids))
				continue
			}
			require.Equal(t, []string{"3 1"}, texts(t, b.pool, `
				select count(*) || ' ' || count(distinct to_jsonb(r) - array['ids', 'first_id']) from leat.queue_runs r where r.ids && $1`, ids))
		}
	}
	b.verify()
}

// Two brokers and SQL callers publish messages. Meanwhile links come and go, and the
// channel is deleted and declared again. No message is lost, or stored in a deleted channel.
func TestPublishMeetsChanges_Long(t *testing.T) {
	periodic(t)
	for _, kind := range []string{spec.Queue, spec.Stream} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			testPublishMeetsChanges(t, commands.ChannelSpec{Name: "q", Kind: kind})
		})
	}
}

func testPublishMeetsChanges(t *testing.T, declared commands.ChannelSpec) {
	b := setup(t)
	declare := func() {
		_, _, err := b.DeclareChannel(ctx, "", declared)
		require.NoError(t, err)
	}
	other := serve(t, b.pool, commands.Config{})
	b.declare("r", spec.Standard, commands.PolicyPatch{})
	declare()

	var (
		change atomic.Int64 // odd while the queue changes
		linked atomic.Bool
		stop   atomic.Bool
		stored atomic.Int64
		wg     sync.WaitGroup
	)
	for _, to := range []broker{b, other} {
		wg.Go(func() {
			for !stop.Load() {
				before, copied := change.Load(), linked.Load()
				res, err := to.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{{}}})
				if before%2 == 1 || change.Load() != before {
					continue
				}
				if err != nil {
					t.Errorf("publish: %v", err)
					return
				}
				stored.Add(1)
				if (len(res.Messages[0].RoutedTo) == 1) != copied {
					t.Errorf("message %d: linked is %t, but copies went to %v", res.Messages[0].MessageID, copied, res.Messages[0].RoutedTo)
				}
			}
		})
	}
	wg.Go(func() {
		for !stop.Load() {
			_, err := b.pool.Exec(ctx, `select leat.publish('q', 'x')`)
			if err = eventstore.FromPg(err); err != nil {
				require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
			}
		}
	})
	// settled waits until each broker has published a message while no change to the queue was in progress.
	settled := func() {
		change.Add(1)
		enough := stored.Load() + 8
		require.Eventually(t, func() bool { return t.Failed() || stored.Load() >= enough }, timeout, 5*time.Millisecond)
		change.Add(1)
	}
	change.Add(1)
	for range 3 {
		link, _, err := b.DeclareLink(ctx, "", spec.LinkSpec{Source: "q", Target: "r"})
		require.NoError(t, err)
		linked.Store(true)
		settled()
		require.NoError(t, other.DeleteLink(ctx, "", link.ID))
		linked.Store(false)
		settled()
		require.NoError(t, b.DeleteChannel(ctx, "", "q", true))
		declare()
		settled()
	}
	stop.Store(true)
	wg.Wait()

	b.verify()
	require.Equal(t, []string{"0 0"}, texts(t, b.pool, `
		select (select count(*) from leat.queue_runs r join leat.channels c on c.id = r.channel_id where c.deleted_at is not null) || ' '
			|| (select count(*) from leat.events d join leat.events e on e.channel_id = d.channel_id and e.position > d.position
				where d.kind = 'channel.deleted')`))
}

// A transaction whose snapshot predates a change to the queue gets a serialization failure. Otherwise it would store
// its message in a deleted queue, or miss the copies of a first link.
func TestOldSnapshotMeetsChanges(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("copies", spec.Standard, commands.PolicyPatch{})
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		for name, change := range map[string]func(){
			"deleted": func() { require.NoError(t, b.DeleteChannel(ctx, "", "q", true)) },
			"linked":  func() { b.link("q", "copies", spec.Match{}) },
		} {
			for _, publish := range []string{`select leat.publish('q', 'x')`, `select leat.publish('q', 'x', dedup_id => 'general')`} {
				b.declare("q", mode, commands.PolicyPatch{})
				old, err := b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
				require.NoError(t, err)
				_, err = old.Exec(ctx, `select 1 from leat.channels`)
				require.NoError(t, err)
				change()
				_, err = old.Exec(ctx, publish)
				failed, ok := errors.AsType[*pgconn.PgError](err)
				require.True(t, ok, "%s %s: %v", mode, name, err)
				require.Equal(t, "40001", failed.Code)
				require.NoError(t, old.Rollback(ctx))
				if name == "linked" {
					require.NoError(t, b.DeleteChannel(ctx, "", "q", true))
				}
			}
		}
	}
	b.verify()
}
