package publish

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/policy"
	"leat/commands/internal/stmt"
	"leat/commands/internal/usage"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// DurableAppend appends to a stream, or closes it, as a client of Durable Streams does.
type DurableAppend struct {
	Stream     string
	Actor      string
	Messages   []Message // none: the request only closes the stream
	MaxPayload int       // maximum payload size in bytes; 0 means 1 MiB
	Close      bool      // the stream takes no more messages after these

	// Producer identifies an idempotent producer, which numbers its requests from 0 in each epoch, so that retries are
	// deduplicated. If it is empty, requests are not numbered.
	Producer string
	Epoch    int64
	Seq      int64
	// StreamSeq must be greater than the previous one of the stream, whichever client sent that. "" means none.
	StreamSeq string
}

// DurableState is the stream's state after a DurableAppend, even a rejected one.
type DurableState struct {
	Channel   domain.ChannelID
	End       domain.Offset // offset of the next message
	Closed    bool
	Epoch     int64 // the producer's epoch
	Seq       int64 // sequence number of the producer's last accepted request; -1 if none
	Duplicate bool  // the request had been accepted before
}

// checkSequence verifies that the request is the next in sequence.
func (a *DurableAppend) checkSequence(s *DurableState, last string) error {
	if a.Producer != "" && a.Epoch < s.Epoch {
		return domain.NewError(domain.ProducerRefused, "The producer has begun epoch %d, so requests of epoch %d are too late.", s.Epoch, a.Epoch)
	}
	s.Duplicate = a.Producer != "" && a.Epoch == s.Epoch && a.Seq <= s.Seq || s.Closed && len(a.Messages) == 0
	next := s.Seq + 1
	if a.Epoch > s.Epoch {
		next = 0
	}
	switch {
	case s.Duplicate:
		return nil
	case s.Closed:
		return domain.NewError(domain.StreamIsClosed, "The stream %q is closed: it takes no more messages.", a.Stream)
	case a.Producer != "" && a.Seq != next && a.Epoch > s.Epoch:
		return domain.NewError(domain.InvalidRequest, "The first request of an epoch has the number 0, not %d.", a.Seq)
	case a.Producer != "" && a.Seq != next:
		return domain.NewError(domain.SequenceConflict, "The next request of the producer has the number %d, not %d.", next, a.Seq)
	case a.StreamSeq != "" && a.StreamSeq <= last:
		return domain.NewError(domain.SequenceConflict, "The last Stream-Seq was %q, and %q is not greater.", last, a.StreamSeq)
	}
	return nil
}

// lockStreamSQL takes the locks for a publish. It is a separate statement, so that the next one sees the previous
// holder's changes.
const (
	lockStreamSQL = `-- commands.lockStream
select pg_advisory_xact_lock_shared(leat_core.lock_class('channel'), c.id),
       leat_core.take_append_locks(array[leat_core.append_lock(c.id, '')], true)
from set_config('lock_timeout', $2, true)
cross join leat.channels c
where c.name = $1 and c.deleted_at is null and c.kind = 'stream'`

	durableStateSQL = `-- commands.durableState
select c.id, h.next_offset, h.closed, coalesce(p.epoch, $3), coalesce(p.seq, '-1')::bigint, coalesce(l.seq, '')
from leat.channels c
join leat.stream_ends h on h.channel_id = c.id
left join lateral (
    select p.epoch, p.seq from leat.stream_producers p where p.channel_id = c.id and p.producer = $2
    union all -- also look under its pseudonym, in case an erasure has replaced the producer name
    select p.epoch, p.seq from leat.stream_producers p where p.channel_id = c.id and p.producer = (select leat_core.pseudonym($2))
    limit 1
) p on $2 <> ''
left join leat.stream_producers l on l.channel_id = c.id and l.producer = ''
where c.name = $1 and c.deleted_at is null and c.kind = 'stream'`

	advanceProducerSQL = `-- commands.advanceProducer
select leat_core.record_catalog('producer.advanced', $1, nullif($5, ''),
    jsonb_build_object('producer', $2::text, 'epoch', $3::bigint, 'seq', $4::text))`

	forceWALWriteSQL = `-- commands.forceWALWrite
select leat_core.force_wal_write()`

	closeStreamSQL = `-- commands.closeStream
with closed as (
    update leat.stream_heads h
    set closed = true
    where h.channel_id = $1
    returning h.next_offset
)
select leat_core.append('stream.closed', $1, nullif($2, ''), null, jsonb_build_object('nextOffset', c.next_offset))
from closed c`
)

// AppendDurable implements commands.Broker.AppendDurable.
func (pub *Publisher) AppendDurable(ctx context.Context, a DurableAppend) (s DurableState, err error) {
	leave, err := pub.env.Enter()
	if err != nil {
		return s, err
	}
	defer leave()
	deadline := time.Now().Add(pub.maxLockWait)
	delay := blockedBackoff.Min
	for {
		s, err = pub.tryAppendDurable(ctx, &a)
		if !errors.Is(err, &domain.Error{Code: domain.Busy}) || time.Now().After(deadline) {
			return s, err
		}
		if err := pub.env.Pause(ctx, delay); err != nil {
			return s, err
		}
		delay = blockedBackoff.Next(delay)
	}
}

func (pub *Publisher) tryAppendDurable(ctx context.Context, a *DurableAppend) (s DurableState, err error) {
	select {
	case pub.durableAppendSlots <- struct{}{}:
		defer func() { <-pub.durableAppendSlots }()
	case <-ctx.Done():
		return s, ctx.Err()
	}
	job := &publishJob{submission: &submission{}} // without messages, nothing is published
	err = pgx.BeginFunc(ctx, pub.env.Pool, func(tx pgx.Tx) error {
		s, err = pub.appendDurable(ctx, tx, a, job)
		return err
	})
	if err != nil {
		return s, publishError(eventstore.FromPg(err))
	}
	pub.env.Metrics.Received.Add(float64(job.storedCount))
	pub.wakeConsumers(job)
	return s, nil
}

func (pub *Publisher) appendDurable(ctx context.Context, tx pgx.Tx, a *DurableAppend, job *publishJob) (s DurableState, err error) {
	var last string
	err = stmt.Run(ctx, tx, stmt.NoRow(lockStreamSQL, a.Stream, StreamLockTimeout.String()),
		stmt.OneRow(durableStateSQL, []any{a.Stream, a.Producer, a.Epoch}, &s.Channel, &s.End, &s.Closed, &s.Epoch, &s.Seq, &last))
	if errors.Is(err, pgx.ErrNoRows) {
		err = core.ChannelNotFound(a.Stream)
	}
	if err == nil {
		err = a.checkSequence(&s, last)
	}
	if err == nil && s.Duplicate {
		err = stmt.Run(ctx, tx, stmt.NoRow(forceWALWriteSQL))
	}
	if err != nil || s.Duplicate {
		return s, err
	}
	if len(a.Messages) > 0 {
		*job, err = pub.publishToLockedStream(ctx, tx, s.Channel, PublishRequest{
			Channel: a.Stream, Actor: a.Actor, Messages: a.Messages, MaxPayload: a.MaxPayload,
		})
		if err != nil {
			return s, err
		}
		s.End += domain.Offset(len(a.Messages))
	}
	var notes []stmt.Statement
	if a.Producer != "" {
		s.Epoch = a.Epoch
		s.Seq = a.Seq
		notes = append(notes, stmt.NoRow(advanceProducerSQL, s.Channel, a.Producer, a.Epoch, strconv.FormatInt(a.Seq, 10), a.Actor))
	}
	if a.StreamSeq != "" {
		notes = append(notes, stmt.NoRow(advanceProducerSQL, s.Channel, "", 0, a.StreamSeq, a.Actor))
	}
	if a.Close {
		s.Closed = true
		notes = append(notes, stmt.NoRow(closeStreamSQL, s.Channel, a.Actor), stmt.NoRow(usage.TouchSQL, a.Stream, time.Duration(0)))
	}
	return s, stmt.Run(ctx, tx, notes...)
}

// publishToLockedStream publishes to a stream in a transaction that has already locked or created the stream.
func (pub *Publisher) publishToLockedStream(ctx context.Context, tx pgx.Tx, stream domain.ChannelID, req PublishRequest) (job publishJob, err error) {
	if ch, err := pub.env.Channels.Find(ctx, tx, req.Channel); err == nil && ch.ID != stream {
		pub.env.Channels.Forget(req.Channel) // the stream was recreated
	}
	if job.submission, err = pub.prepareUpTo(ctx, tx, req, check.MaxDurable); err != nil {
		return job, err
	}
	defer pub.rateLimitRefunder(job.submission, req.Actor)(nil)
	if err := stmt.Run(ctx, tx, publishStatement([]*publishJob{&job}, lockWaitMode{})); err != nil {
		return job, err
	}
	job.recordFinalResults(job.messageResults)
	_, err = job.result()
	return job, err
}

// DurableSpec declares a stream for clients of Durable Streams.
type DurableSpec struct {
	Name        string
	Stream      eventstore.DurableStream
	DeleteAfter *time.Duration
	Messages    []Message // the initial messages; in a fork, they follow those copied from the source
	MaxPayload  int       // maximum payload size in bytes; 0 means 1 MiB
	Closed      bool      // the stream takes no more messages

	// To fork a stream, set Source: the new stream starts with its messages between the offsets First and End.
	Source     domain.ChannelID
	First, End domain.Offset
}

// Statements for forking a stream. beginForkSQL makes the fork start at the same offset as its source.
const (
	lockErasureSQL = `-- commands.lockErasure
select pg_advisory_xact_lock_shared(leat_core.lock_class('erase'), 1)`

	beginForkSQL = `-- commands.beginFork
with head as (
    update leat.stream_heads h set next_offset = $2 where h.channel_id = $1
), stream as (
    update leat.streams s set first_offset = $2 where s.channel_id = $1
), epochs as (
    insert into leat.epochs (channel_id, epoch, began)
    select c.id, k.key::bigint, k.value::bigint
    from leat.channels c
    cross join lateral jsonb_each_text(c.durable_stream #> '{fork,epochs}') k
    where c.id = $1
)
select case when $2 > 0 then leat_core.append('stream.trimmed', $1, nullif($3, ''), null, jsonb_build_object('firstOffset', $2::bigint, 'bytes', 0)) end`

	forkSQL = `-- commands.fork
select count(*)
from leat_core.write_copies(array(
    select row(m.stream_offset - $3 + 1, 1, $1, 'stream', null, null, $2, m.message_id, m.origin_id, null, null, null, m.routing_key,
        null, null, nullif($5, ''), m.headers)::leat.arrival
    from leat_core.stream_messages($2, $3, $4) m
    order by m.stream_offset), 'republish', false) a
where a.status = 'stored'`

	// forkPointErasedSQL checks whether the message at a stream's fork point has been erased. The fork reads that message, to
	// make a truncated copy, before it takes the erasure lock, so an erasure may have run in between.
	forkPointErasedSQL = `-- commands.forkPointErased
select exists (select from leat_core.stream_contents($1, $2, 1) m where m.payload is null)`

	forkPageSize = 10_000 // messages copied per page
)

// DeclareDurable implements commands.Broker.DeclareDurable.
func (pub *Publisher) DeclareDurable(ctx context.Context, actor string, declared DurableSpec) (created bool, err error) {
	leave, err := pub.env.Enter()
	if err != nil {
		return false, err
	}
	defer leave()
	if n := declared.End - declared.First; n > check.MaxFork {
		return false, domain.NewError(domain.BatchTooLarge, "A fork can have %d messages of its source, not %d.", check.MaxFork, n)
	}
	err = pgx.BeginFunc(ctx, pub.env.Pool, func(tx pgx.Tx) error {
		if declared.Stream.Fork != nil {
			if err := stmt.Run(ctx, tx, stmt.NoRow(lockErasureSQL)); err != nil {
				return err
			}
		}
		var channel catalog.Channel
		channel, created, err = catalog.InTx(pub.catalog, tx).DeclareChannel(ctx, actor, catalog.ChannelSpec{
			Name: declared.Name, Kind: spec.Stream, Policy: policy.Patch{DeleteAfter: declared.DeleteAfter}, Durable: &declared.Stream,
		})
		if err != nil || !created {
			return err
		}
		return pub.populateNewStream(ctx, tx, actor, channel.ID, &declared)
	})
	pub.env.Channels.Forget(declared.Name)
	return created, eventstore.FromPg(err)
}

// populateNewStream gives a new stream its messages.
func (pub *Publisher) populateNewStream(ctx context.Context, tx pgx.Tx, actor string, stream domain.ChannelID, spec *DurableSpec) error {
	if fork := spec.Stream.Fork; fork != nil {
		var erased bool
		if err := stmt.Run(ctx, tx, stmt.NoRow(beginForkSQL, stream, spec.First, actor), stmt.OneRow(forkPointErasedSQL, []any{spec.Source, spec.End}, &erased)); err != nil {
			return err
		}
		if erased && fork.SubOffset > 0 && spec.End == fork.Offset {
			return domain.NewError(domain.EventsGone, "The message in which the fork begins was erased.")
		}
		for at := spec.First; at < spec.End; at += forkPageSize {
			var copied domain.Offset
			page := min(forkPageSize, spec.End-at)
			if err := stmt.QueryRow(ctx, tx, forkSQL, []any{stream, spec.Source, at, page, actor}, &copied); err != nil {
				return err
			}
			if copied != page {
				return domain.NewError(domain.EventsGone, "Messages of the source have left the log.")
			}
		}
	}
	if len(spec.Messages) > 0 {
		pub.env.Channels.Forget(spec.Name)
		if _, err := pub.publishToLockedStream(ctx, tx, stream, PublishRequest{
			Channel: spec.Name, Actor: actor, Messages: spec.Messages, MaxPayload: cmp.Or(spec.MaxPayload, check.APIPayload),
		}); err != nil {
			return err
		}
	}
	if spec.Closed {
		return stmt.Run(ctx, tx, stmt.NoRow(closeStreamSQL, stream, actor))
	}
	return nil
}
