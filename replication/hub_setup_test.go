package replication_test

import (
	"cmp"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// stream is a stream whose messages the test writes directly. Message n has the payload "n"
// and the next key of keys.
type stream struct {
	t       testing.TB
	pool    *pgxpool.Pool
	name    string
	channel domain.ChannelID
	epoch   domain.Position
	next    domain.Offset
}

// keys are the routing keys of the messages, one after another.
var keys = []string{"a", "a.b", "b", "a.c"}

func payload(n domain.Offset) string { return "message " + n.String() }

func key(n domain.Offset) string { return keys[int(n)%len(keys)] }

// newStream declares a stream.
func newStream(t testing.TB, pool *pgxpool.Pool, name string) *stream {
	t.Helper()
	s := &stream{t: t, pool: pool, name: name}
	require.NoError(t, pgx.BeginFunc(ctx, pool, s.declareIn))
	return s
}

func (s *stream) declareIn(tx pgx.Tx) error {
	return tx.QueryRow(ctx, `
		with declared as (
			insert into leat.channels (name, kind, mode, lease, max_deliveries, retry_strategy, base_delay, max_delay, jitter,
				non_retryable, dead_letter_expired, dedup_window, priority_ageing, declared_at, epoch)
			values ($1, 'stream', 'stream', '30 s', 5, 'fixed', '1 s', '1 s', 0, '{}', false, '0', '0', now(),
				nextval('leat.position_seq'))
			returning id, epoch
		), began as (
			insert into leat.streams (channel_id) select id from declared
		), ended as (
			insert into leat.stream_heads (channel_id, next_offset, bytes) select id, 0, 0 from declared
		)
		select id, epoch from declared`, s.name).Scan(&s.channel, &s.epoch)
}

// write appends messages in a transaction, one row for each message.
const write = `
	with head as (
		update leat.stream_heads set next_offset = next_offset + $2
		where channel_id = $1
		returning next_offset - $2 as first
	)
	insert into leat.events (kind, channel_id, stream_offset, routing_key, payload, content_type, headers)
	select 'message.published', $1, first + i, ($3::text[])[1 + (first + i) % cardinality($3::text[])],
		convert_to('message ' || (first + i) || repeat(' ', $4), 'UTF8'),
		case when (first + i) % 5 = 0 then 'text/plain' end, case when (first + i) % 3 = 0 then '{"own": 1, "both": 1}'::jsonb end
	from head, generate_series(0, $2 - 1) i`

// copyIn publishes messages to another channel, and appends copies of them as one row, in a
// transaction.
const copyIn = `
	with head as (
		update leat.stream_heads set next_offset = next_offset + $2
		where channel_id = $1
		returning next_offset - $2 as first
	), origins as (
		insert into leat.events (kind, channel_id, routing_key, payload, content_type, headers)
		select 'message.published', -1, 'k', convert_to('message ' || (first + i) || repeat(' ', $4), 'UTF8'),
			case when (first + i) % 5 = 0 then 'text/plain' end, case when (first + i) % 3 = 0 then '{"own": 1, "both": 1}'::jsonb end
		from head, generate_series(0, $2 - 1) i
		returning position
	)
	insert into leat.events (kind, channel_id, stream_offset, headers, message_ids, origin_ids, data)
	select 'message.copied', $1, first, case when first % 2 = 0 then '{"both": 2}'::jsonb end,
		array(select nextval('leat.position_seq') from generate_series(1, $2)), array(select position from origins order by position),
		jsonb_build_object('keys', array(select ($3::text[])[1 + (first + i) % cardinality($3::text[])] from generate_series(0, $2 - 1) i))
	from head`

// append commits n messages.
func (s *stream) append(n int) { s.commit(write, n) }

// copies appends n routed copies to the stream as a single log row, and commits.
func (s *stream) copies(n int) { s.commit(copyIn, n) }

func (s *stream) commit(sql string, n int) {
	s.t.Helper()
	_, err := s.pool.Exec(ctx, sql, s.channel, n, keys, 0)
	require.NoError(s.t, err)
	s.next += domain.Offset(n)
}

// rollBack appends n messages and rolls the transaction back.
func (s *stream) rollBack(n int) {
	s.t.Helper()
	tx, err := s.pool.Begin(ctx)
	require.NoError(s.t, err)
	_, err = tx.Exec(ctx, write, s.channel, n, keys, 0)
	require.NoError(s.t, err)
	require.NoError(s.t, tx.Rollback(ctx))
}

// trim deletes the messages before an offset.
func (s *stream) trim(first domain.Offset) {
	s.t.Helper()
	_, err := s.pool.Exec(ctx, `update leat.streams set first_offset = $2 where channel_id = $1`, s.channel, first)
	require.NoError(s.t, err)
}

// delete deletes the stream.
func (s *stream) delete() {
	s.t.Helper()
	require.NoError(s.t, pgx.BeginFunc(ctx, s.pool, s.deleteIn))
}

func (s *stream) deleteIn(tx pgx.Tx) error {
	for _, sql := range []string{
		`update leat.channels set deleted_at = now() where id = $1`,
		`delete from leat.streams where channel_id = $1`,
		`delete from leat.stream_heads where channel_id = $1`,
	} {
		if _, err := tx.Exec(ctx, sql, s.channel); err != nil {
			return err
		}
	}
	return nil
}

// replace deletes the stream and declares it again. No poll can find the name missing in between.
func (s *stream) replace() *stream {
	s.t.Helper()
	successor := &stream{t: s.t, pool: s.pool, name: s.name}
	require.NoError(s.t, pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		if err := s.deleteIn(tx); err != nil {
			return err
		}
		return successor.declareIn(tx)
	}))
	return successor
}

// messages returns the messages of rows as a tail would.
func (s *stream) messages(first domain.Offset, n int) []*domain.StreamMessage {
	messages := make([]*domain.StreamMessage, n)
	for i := range messages {
		o := first + domain.Offset(i)
		messages[i] = &domain.StreamMessage{
			Offset: o, MessageID: 1, OriginMessageID: 1, RoutingKey: key(o), Payload: []byte(payload(o)), ContentType: "application/json",
		}
	}
	return messages
}

// tell passes messages to a hub as a tail would.
func (s *stream) tell(hub *replication.Hub, first domain.Offset, n int) {
	for _, m := range s.messages(first, n) {
		if hub.Wants(s.channel, m.Offset+1) {
			hub.Message(s.channel, m)
		}
	}
	hub.Flush()
}

// startHub runs a hub until the end of the test.
func startHub(t testing.TB, config replication.HubConfig) *replication.Hub {
	t.Helper()
	config.Logger = quiet
	hub := replication.NewHub(config)
	run(t, hub.Run)
	return hub
}

// hubOn returns a hub with its own database and a stream.
func hubOn(t testing.TB) (*replication.Hub, *stream) {
	t.Helper()
	pool := dbtest.Borrow(t)
	hub := startHub(t, replication.HubConfig{Pool: pool})
	return hub, newStream(t, pool, "s")
}

// subscribe begins a subscription that ends with the test.
func (s *stream) subscribe(hub *replication.Hub, request domain.SubscribeRequest) *replication.Subscription {
	s.t.Helper()
	request.Stream = s.name
	sub, err := hub.Subscribe(ctx, request)
	require.NoError(s.t, err)
	s.t.Cleanup(sub.Close)
	return sub
}

// none is the lease of a subscriber without a group.
var none domain.Lease

// eachLease calls do for each lease with which a subscription began.
func eachLease(sub *replication.Subscription, do func(by domain.Lease) error) error {
	leases := sub.Subscribed().Leases
	if leases == nil {
		leases = []domain.Lease{none}
	}
	errs := make(chan error, len(leases))
	for _, by := range leases {
		go func() { errs <- do(by) }()
	}
	var err error
	for range leases {
		err = cmp.Or(err, <-errs)
	}
	return err
}

// commitAll commits all messages up to and including an offset.
func commitAll(ctx context.Context, sub *replication.Subscription, last domain.StreamPosition) error {
	return eachLease(sub, func(by domain.Lease) error { return sub.Commit(ctx, by, last) })
}

// from returns the start at an offset.
func from(n domain.Offset) domain.Start {
	return domain.Start{Kind: domain.StartOffset, Offset: n}
}

// reader checks the messages of a subscription.
type reader struct {
	t    testing.TB
	sub  *replication.Subscription
	next domain.Offset
}

// next returns the next batch.
func next(ctx context.Context, sub *replication.Subscription) (domain.StreamBatch, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return sub.Next(ctx, 0)
}

// until reads every message up to an offset, in order.
func (r *reader) until(end domain.Offset) {
	r.t.Helper()
	for r.next < end {
		batch, err := next(ctx, r.sub)
		require.NoError(r.t, err)
		require.NoError(r.t, r.check(batch))
	}
	require.Equal(r.t, end, r.next)
}

// check checks a batch without a pattern.
func (r *reader) check(batch domain.StreamBatch) error {
	for _, m := range batch.Messages {
		if m.Offset != r.next || string(m.Payload) != payload(m.Offset) || m.RoutingKey != key(m.Offset) {
			return fmt.Errorf("got message %d, %q, %q for %d", m.Offset, m.RoutingKey, m.Payload, r.next)
		}
		r.next++
	}
	if batch.Next.Offset != r.next || batch.End < r.next {
		return fmt.Errorf("next %v and end %v after message %d", batch.Next, batch.End, r.next-1)
	}
	return nil
}

// read returns a reader that begins with the subscription.
func read(t testing.TB, sub *replication.Subscription) *reader {
	t.Helper()
	return &reader{t: t, sub: sub, next: sub.Subscribed().Next.Offset}
}

// requireCode checks the code and the resume position of a refusal.
func requireCode(t testing.TB, err error, code domain.Code, resume *domain.StreamPosition) {
	t.Helper()
	var e *domain.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, code, e.Code, "%v", err)
	require.Equal(t, resume, e.Resume)
}

// soon is an idle time for tests that do not wait for a message.
const soon = 10 * time.Millisecond
