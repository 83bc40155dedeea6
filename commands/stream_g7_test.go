package commands_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// G7: many writers publish slowly, and some of them roll back. The offsets have no gap. A
// reader always sees a beginning of the stream, which only grows. So the offsets are in the
// order of commits.
func TestG7OffsetsInCommitOrder(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	b := setup(t)
	other := serve(t, b.pool, commands.Config{})
	s := b.stream("s", commands.PolicyPatch{})
	b.exchange("x", spec.Fanout)
	b.link("x", "s", spec.Match{})
	const writers = 100

	var (
		mu        sync.Mutex
		committed = map[string]bool{}
	)
	write := func(i int) error {
		payload := strings.Repeat("x", i+1)
		switch i % 4 {
		case 0: // publish directly through a broker
			_, err := b.Publish(ctx, commands.PublishRequest{Channel: "s", Messages: []commands.Message{message("", payload)}})
			if err != nil {
				return err
			}
		case 1: // publish through an exchange, on another broker
			_, err := other.Publish(ctx, commands.PublishRequest{Channel: "x", Messages: []commands.Message{message("", payload)}})
			if err != nil {
				return err
			}
		default: // publish in the test's own transaction
			tx, err := b.pool.Begin(ctx)
			if err != nil {
				return err
			}
			channel := []string{"s", "x"}[random.IntN(2)]
			if _, err := tx.Exec(ctx, `select pg_sleep(random() * 0.01), leat.publish($1, $2), pg_sleep(random() * 0.01)`, channel, []byte(payload)); err != nil {
				return err
			}
			if i%4 == 2 {
				return tx.Rollback(ctx)
			}
			if err := tx.Commit(ctx); err != nil {
				return err
			}
		}
		mu.Lock()
		committed[payload] = true
		mu.Unlock()
		return nil
	}

	watching, stop := context.WithCancel(ctx)
	watched := make(chan error, 1)
	go func() { watched <- b.watchGrow(watching, s.ID) }()
	var group errgroup.Group
	for i := range writers {
		group.Go(func() error { return write(i) })
	}
	require.NoError(t, group.Wait())
	stop()
	require.NoError(t, <-watched)

	var payloads []string
	for i, text := range b.streamed("s") {
		offset, payload, _ := strings.Cut(text, " ")
		require.Equal(t, domain.Offset(i).String(), offset)
		payloads = append(payloads, strings.TrimSpace(payload))
	}
	require.Len(t, payloads, len(committed))
	for _, payload := range payloads {
		require.True(t, committed[payload])
	}
	slices.Sort(payloads)
	require.Equal(t, payloads, slices.Compact(slices.Clone(payloads)))
	b.verify()
}

// watchGrow reads a stream again and again. Each result must begin with the previous one, and agree with the stream's
// recorded end offset.
func (b broker) watchGrow(ctx context.Context, channel domain.ChannelID) error {
	var before []domain.MessageID
	for ctx.Err() == nil {
		var (
			now []domain.MessageID
			end int
		)
		err := b.pool.QueryRow(context.WithoutCancel(ctx), `
			select coalesce((select array_agg(m.message_id order by m.stream_offset) from leat_core.stream_messages($1, 0, 100000) m), '{}'),
				(select e.next_offset from leat.stream_ends e where e.channel_id = $1)`, channel).Scan(&now, &end)
		if err != nil {
			return err
		}
		if len(now) != end || len(now) < len(before) || !slices.Equal(now[:len(before)], before) {
			b.t.Errorf("after %v came %v, and the end is %d", before, now, end)
		}
		before = now
	}
	return nil
}

// A transaction whose snapshot predates the stream's latest message cannot publish to it, and fails as if with a
// serialization error. The messages of other transactions are unaffected.
func TestG7RepeatableRead(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.stream("s", commands.PolicyPatch{})
	for _, level := range []pgx.TxIsoLevel{pgx.RepeatableRead, pgx.Serializable} {
		next, _ := b.head("s")
		tx, err := b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: level})
		require.NoError(t, err)
		_, err = tx.Exec(ctx, `select count(*) from leat.channels`)
		require.NoError(t, err)
		b.publishTexts("s", "", "first")
		_, err = b.PublishTx(ctx, tx, commands.PublishRequest{Channel: "s", Messages: []commands.Message{message("", "late")}})
		require.Equal(t, domain.Busy, refusal(t, err).Code)
		require.NoError(t, tx.Rollback(ctx))

		tx, err = b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: level})
		require.NoError(t, err)
		res, err := b.PublishTx(ctx, tx, commands.PublishRequest{Channel: "s", Messages: []commands.Message{message("", "in time")}})
		require.NoError(t, err)
		require.Equal(t, []domain.Offset{next + 1}, offsets(res))
		require.NoError(t, tx.Commit(ctx))
	}
	require.Equal(t, []string{"0 first ", "1 in time ", "2 first ", "3 in time "}, b.streamed("s"))
	b.verify()
}

// While a session holds an old snapshot, vacuum cannot remove the old versions of the row with a stream's end offset. A
// publish must not get slower, because it finds the greatest offset at once.
func TestStreamUnderHeldHorizon_Cost(t *testing.T) { // not parallel: it counts what the database reads
	periodic(t)
	b := setup(t)
	b.stop() // a sweeper would also read index entries
	b.Broker = commands.New(commands.Config{Pool: b.pool})
	b.stream("s", commands.PolicyPatch{})
	held, err := b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	defer func() { require.NoError(t, held.Rollback(ctx)) }()
	_, err = held.Exec(ctx, `select count(*) from leat.stream_heads`)
	require.NoError(t, err)

	// Each publish is its own transaction, so that it leaves a dead row version behind.
	const publishes = 5000
	_, err = b.pool.Exec(ctx, `do $$ begin
		for i in 1..5000 loop
			perform leat.publish('s', 'x');
			commit;
		end loop;
	end $$`)
	require.NoError(t, err)
	next, _ := b.head("s")
	require.EqualValues(t, publishes, next)
	before := b.indexReads()
	b.publishTexts("s", "", "y")
	require.Less(t, b.indexReads()-before, int64(200))
}
