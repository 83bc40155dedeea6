package commands

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
	"leat/projections/async"
)

// erasurePage is one attempt at one transaction of an erasure. It does not pipeline its statements: a large one stuck
// in the network behind a slow one would make the database look dead (package pgsession).
type erasurePage struct {
	eraseReader
	eventSearch *eraseEventSearch
	tx          pgx.Tx
	lockTimeout time.Duration // lock timeout, because publishers queue up behind this transaction

	expectedEditPositions []domain.Position // events that this erasure transaction will probably edit
	redaction             *eventstore.Redaction
	lateSnapshots         []domain.MessageID // added to the page after the batch's search

	blockingSince     time.Time // when the transaction began to block publishers; zero if it only purged queues
	plan              erasure.Plan
	hasUnsaltedHashes bool // an older release sealed these messages into the log with unsalted hashes
	erased, purged    int64
}

// newErasurePage prepares a transaction that erases the next n messages of a batch. Its lock timeout grows with the
// time already spent on failed attempts (tried).
func newErasurePage(s *eraseEventSearch, n int, tried time.Duration) *erasurePage {
	p := &erasurePage{eraseReader: s.job.newReader(nil, s.isLastBatch && n == len(s.remainingMessageIDs)), eventSearch: s, lockTimeout: min(targetEraseLockTime+tried/20, 3*targetEraseLockTime)}
	p.subject.Add(s.remainingMessageIDs[:n]...)
	for i := range s.eventsNamingProducers {
		p.subject.Blame(&s.eventsNamingProducers[i])
	}
	return p
}

const (
	lockEraseSQL = `-- commands.lockErase
select pg_advisory_xact_lock(leat_core.lock_class('erase'), 1)`

	// beginEraseSQL turns off JIT, because compiling the erasure's statements with their large arrays would take longer
	// than running them. It also forces custom plans, which lock only the partitions that they need.
	beginEraseSQL = `-- commands.beginErase
select leat_core.settled_position(), set_config('jit', 'off', true), set_config('plan_cache_mode', 'force_custom_plan', true)`

	isQueuedSQL = `-- commands.isQueued
select leat_core.is_queued($1)`

	setLockTimeoutSQL = `-- commands.setLockTimeout
select set_config('lock_timeout', $1::bigint::text, true)`

	purgeErasedSQL = `-- commands.purgeErased
select leat_core.purge_erased($1, nullif($2, ''))`

	eraseInCheckpointSQL = `-- commands.eraseInCheckpoint
select leat_core.erase_in_checkpoint($1)`

	blockPublishersSQL = `-- commands.blockPublishers
select leat_core.hold_for_erasure($1, $2, array(
    select c.id from leat.channels c where c.id = any ($3) and c.versioned union select unnest($4::integer[])))`
)

// errNewCorrectionOrFork means that the search for related events has to be repeated.
var errNewCorrectionOrFork = errors.New("a message was corrected or forked during its erasure")

// erase performs one of two steps. If any of the messages are still in a queue, it only purges them, so that they get
// no further events. Otherwise it erases them from the log. All slow work is done before taking the locks that block
// publishers.
func (p *erasurePage) erase(ctx context.Context, tx pgx.Tx) error {
	p.tx = tx
	p.db = tx
	var settled domain.Position
	err := p.run(ctx, stmt.NoRow(lockEraseSQL), stmt.OneRow(beginEraseSQL, nil, &settled, nil, nil))
	if err != nil {
		return err
	}
	if queued, err := p.purgeIfQueued(ctx, p.subject.Origins()); err != nil || queued {
		return err
	}
	if err := p.loadEvents(ctx); err != nil {
		return err
	}
	if p.lateSnapshots != nil {
		if queued, err := p.purgeIfQueued(ctx, p.lateSnapshots); err != nil || queued {
			return err
		}
	}
	if p.redaction, err = eventstore.BeginRedaction(ctx, tx, p.expectedEditPositions); err != nil {
		return err
	}
	keys, err := p.routingKeysToErase(ctx)
	if err != nil {
		return err
	}
	ids, _, dropped := p.messageAndChannelIDs()
	if err := p.run(ctx, stmt.NoRow(eraseInCheckpointSQL, ids)); err != nil {
		return err
	}
	failures := async.ErasedFailures{Events: p.subject.Failures(), Dropped: dropped, RoutingKey: p.selectedKey(), Channels: p.job.channelIDs}
	return failures.Recount(ctx, tx, func() error { return p.lockAndErase(ctx, keys, settled) })
}

// purgeIfQueued removes messages from their queues, and reports whether there were any.
func (p *erasurePage) purgeIfQueued(ctx context.Context, origins []domain.MessageID) (queued bool, err error) {
	if err := p.run(ctx, stmt.OneRow(isQueuedSQL, []any{origins}, &queued)); err != nil || !queued {
		return false, err
	}
	return true, p.run(ctx, stmt.NoRow(setLockTimeoutSQL, p.lockTimeout.Milliseconds()), stmt.OneRow(purgeErasedSQL, []any{origins, p.job.Actor}, &p.purged))
}

func (p *erasurePage) run(ctx context.Context, statements ...stmt.Statement) error {
	for _, s := range statements {
		if err := stmt.Run(ctx, p.tx, s); err != nil {
			return err
		}
	}
	return nil
}

// loadEvents rereads the events that the initial search (eraseEventSearch) found for this page, and reads those appended since.
func (p *erasurePage) loadEvents(ctx context.Context) error {
	read := func(events []wire.Event, wanted func(*wire.Event) bool) error {
		var positions []domain.Position
		for i := range events {
			if p.subject.Concerns(&events[i]) && wanted(&events[i]) {
				positions = append(positions, events[i].Position)
				if strings.HasPrefix(events[i].Kind, "message.") || events[i].Kind == string(eventstore.ProducerAdvanced) {
					p.expectedEditPositions = append(p.expectedEditPositions, events[i].Position)
				}
			}
		}
		if positions == nil {
			return nil
		}
		return p.readEvents(ctx, p.addEventToSubject, `unnest($1::bigint[])`, positions)
	}
	if err := read(p.eventSearch.publishAndCopyEvents, func(*wire.Event) bool { return true }); err != nil {
		return err
	}
	keys := p.subject.Keys()
	err := read(p.eventSearch.relatedEvents, func(e *wire.Event) bool {
		if e.RoutingKey != nil && !strings.HasPrefix(e.Kind, "message.") {
			k := erasure.Key{Channel: e.Channel, Name: *e.RoutingKey}
			return keys[k] || p.selection.SelectsKey(k)
		}
		return e.Kind != string(eventstore.ProducerAdvanced) || p.eventSearch.eventsNamingProducers != nil || p.job.residues != nil
	})
	if err != nil {
		return err
	}
	// Read the delivery events. All events written by one leasing query record the same routing key, and by now the
	// erasure knows which queries delivered its messages, so it can recognize their other events.
	if err := read(p.eventSearch.relatedEvents, isDelivery); err != nil {
		return err
	}
	if err := p.readEventsAfter(ctx, p.eventSearch.searchedTo); err != nil {
		return err
	}
	if err := p.addLateSnapshots(ctx); err != nil {
		return err
	}
	relatives, err := p.correctionsAndForks(ctx) // the erasure lock prevents new stream forks from here on
	if slices.ContainsFunc(relatives, func(id domain.MessageID) bool { return !p.eventSearch.subject.Has(id) }) {
		return errNewCorrectionOrFork
	}
	return err
}

// readEventsAfter reads the events about the messages being erased that were appended after the given position.
func (p *erasurePage) readEventsAfter(ctx context.Context, after domain.Position) error {
	w := logWindow{after + 1, math.MaxInt64}
	if err := p.readPublishesAndCopies(ctx, p.addEventToSubject, p.subject.Origins(), w); err != nil {
		return err
	}
	return p.relatedEventsReader()(ctx, p.addEventToSubject, w)
}

// lockAndErase takes the locks that block publishers, reads the events appended after a position, and applies the edits.
func (p *erasurePage) lockAndErase(ctx context.Context, keys []keyErasureCandidate, settled domain.Position) error {
	var keyed []domain.ChannelID
	for _, k := range keys {
		keyed = append(keyed, parseChannelID(k.Channel))
	}
	produced, _ := keyColumns(p.subject.Producers())
	known := len(p.subject.Messages())
	p.blockingSince = time.Now()
	err := p.run(ctx, stmt.NoRow(setLockTimeoutSQL, p.lockTimeout.Milliseconds()),
		stmt.NoRow(blockPublishersSQL, p.subject.HasSchedules(), p.subject.Origins(), keyed, produced))
	if err != nil {
		return err
	}
	if err := p.removeRoutingKeys(ctx, keys); err != nil {
		return err
	}
	if err := p.readEventsAfter(ctx, settled); err != nil {
		return err
	}
	if len(p.subject.Messages()) > known {
		return domain.NewError(domain.Busy, "A message was copied during its erasure.")
	}
	if err := p.makePlan(ctx); err != nil {
		return err
	}
	return p.applyEdits(ctx)
}

// keyErasureCandidate is a routing key that may have to be removed from its channel's state; see projections/streams/erase_versions.sql.
type keyErasureCandidate struct {
	erasure.Key
	Selected bool `json:"selected"`
	Erased   int  `json:"erased"`
	Stays    bool `json:"stays"`
}

const (
	keyedChannelsSQL = `-- commands.keyedChannels
select array_agg(c.id) from leat.channels c where c.deleted_at is null and (c.mode = 'fifo' or c.versioned) and coalesce(c.id = any ($1), true)`

	keysInHistorySQL = `-- commands.keysInHistory
select k.channel_id::text, k.routing_key from leat_core.keys_in_history($1::text::jsonb, $2::text::jsonb) k`
)

func (p *erasurePage) routingKeysToErase(ctx context.Context) ([]keyErasureCandidate, error) {
	keys := p.subject.Keys()
	if key := p.selectedKey(); key != nil {
		var channels []domain.ChannelID
		if err := stmt.QueryRow(ctx, p.tx, keyedChannelsSQL, []any{p.job.channelIDs}, &channels); err != nil {
			return nil, err
		}
		for _, id := range channels {
			keys[erasure.Key{Channel: formatChannelID(id), Name: *key}] = true
		}
	}
	all := []keyErasureCandidate{}
	needed := p.subject.SealedKeys()
	for k := range keys {
		all = append(all, keyErasureCandidate{Key: k, Selected: p.selection.SelectsKey(k) || p.job.residues != nil, Erased: p.eventSearch.messageCountByKey[k]})
	}
	var k erasure.Key
	rows, _ := p.tx.Query(ctx, keysInHistorySQL, jsonOf(all), p.streamMessagesJSON())
	_, err := pgx.ForEachRow(rows, []any{&k.Channel, &k.Name}, func() error {
		needed[k] = true
		return nil
	})
	for i := range all {
		all[i].Stays = needed[all[i].Key]
	}
	return all, err
}

// streamMessagesJSON returns, as JSON, the messages being erased that belong to streams.
func (p *erasurePage) streamMessagesJSON() string {
	return jsonOf(append([]*erasure.Message{}, slices.DeleteFunc(p.subject.Messages(), func(m *erasure.Message) bool { return m.Offset < 0 })...))
}

const removeRoutingKeysSQL = `-- commands.removeRoutingKeys
select k.channel_id::text, k.routing_key from leat_core.forget_lanes($1, $2, nullif($5, '')) k
union all
select k.channel_id::text, k.routing_key from leat_core.forget_versions($3::text::jsonb, $4::text::jsonb, nullif($5, '')) k`

// removeRoutingKeys removes routing keys from the read models. A key that other messages still need stays, and is marked as
// kept.
func (p *erasurePage) removeRoutingKeys(ctx context.Context, keys []keyErasureCandidate) error {
	var unsealed []erasure.Key
	sealed := p.subject.SealedKeys()
	for _, k := range keys {
		if !sealed[k.Key] {
			unsealed = append(unsealed, k.Key)
		}
	}
	channels, names := keyColumns(unsealed)
	rows, _ := p.tx.Query(ctx, removeRoutingKeysSQL, channels, names, jsonOf(keys), p.streamMessagesJSON(), p.job.Actor)
	held, err := pgx.CollectRows(rows, pgx.RowToStructByPos[erasure.Key])
	for _, k := range held {
		p.subject.Hold(k)
	}
	return err
}

const (
	schedulesToEraseSQL = `-- commands.schedulesToErase
select coalesce(jsonb_agg(r.state), '[]')::text from leat_core.snapshot_rows('schedules', null) r where $1`

	pseudonymsSQL = `-- commands.pseudonyms
select jsonb_object_agg(n, leat_core.pseudonym(n)) from unnest($1::text[]) n`
)

func (p *erasurePage) makePlan(ctx context.Context) error {
	var (
		schedules  string
		pseudonyms map[string]string
	)
	if err := stmt.QueryRow(ctx, p.tx, schedulesToEraseSQL, []any{p.subject.HasSchedules()}, &schedules); err != nil {
		return err
	}
	p.subject.SetSchedules(json.RawMessage(schedules))
	if err := stmt.QueryRow(ctx, p.tx, pseudonymsSQL, []any{p.subject.Names()}, &pseudonyms); err != nil {
		return err
	}
	p.plan = p.subject.Plan(pseudonyms)
	return nil
}

const (
	eraseSQL = `-- commands.erase
select leat_core.erase_contents($1, nullif($2, ''), nullif($3, ''), nullif($4::text::jsonb, 'null'))`

	// Records the erasure of messages that retention has dropped, so that the next run of leat archive erases them in
	// the archive.
	recordArchivedErasureSQL = `-- commands.recordArchivedErasure
select leat_core.append('message.erased', null, nullif($2, ''), $1, jsonb_strip_nulls(jsonb_build_object('reason', nullif($3, ''), 'archived', true)))
where cardinality($1::bigint[]) > 0`

	applyEditsToViewsSQL = `-- commands.applyEditsToViews
select leat_core.follow_edits($1, $2, nullif($3::text::jsonb, 'null'))`
)

// applyEdits changes the log, and then the read models.
func (p *erasurePage) applyEdits(ctx context.Context) error {
	origins := p.subject.Origins()
	if err := p.redaction.Add(ctx, p.editedPositions()); err != nil {
		return err
	}
	p.hasUnsaltedHashes = slices.ContainsFunc(origins, func(id domain.MessageID) bool { return p.redaction.Limited(domain.Position(id)) })
	actor := p.job.Actor
	reason := p.job.selection.Conceal(p.job.Reason)
	ids, _, dropped := p.messageAndChannelIDs()
	err := p.run(ctx,
		stmt.OneRow(eraseSQL, []any{origins, actor, reason, jsonOf(p.plan.Edits)}, &p.erased),
		stmt.NoRow(recordArchivedErasureSQL, dropped, actor, reason),
		stmt.NoRow(applyEditsToViewsSQL, ids, p.subject.Failures(), jsonOf(p.plan.Renames)))
	if err != nil {
		return err
	}
	return p.redaction.Finish(ctx, actor)
}

// editedPositions returns the sorted positions of the events that this erasure transaction changes.
func (p *erasurePage) editedPositions() (positions []domain.Position) {
	for _, id := range p.subject.Origins() {
		positions = append(positions, domain.Position(id))
	}
	for _, d := range p.plan.Edits {
		positions = append(positions, d.Events...)
	}
	slices.Sort(positions)
	return slices.Compact(positions)
}

// formatChannelID returns the string that identifies a channel to package erasure. It is the channel's ID, because names
// can be reused.
func formatChannelID(id domain.ChannelID) string { return strconv.Itoa(int(id)) }

func parseChannelID(name string) domain.ChannelID {
	id, _ := strconv.ParseInt(name, 10, 32) // cannot fail: formatChannelID formatted it
	return domain.ChannelID(id)
}

func keyColumns(keys []erasure.Key) (channels []domain.ChannelID, names []string) {
	for _, k := range keys {
		channels = append(channels, parseChannelID(k.Channel))
		names = append(names, k.Name)
	}
	return channels, names
}

func jsonOf(value any) string {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err) // the values are strings, numbers and JSON that was parsed before
	}
	return string(text)
}
