package projections_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/projections/testdata/invariants"
)

const maxAttempts = 3

// modelMessage is the expected state of a message.
type modelMessage struct {
	id       int64
	origin   int64
	queue    string
	key      string
	state    string // waiting, in_flight, dead
	attempts int
	receipt  string
	admitted int  // the number of the recovery by which the message passes its key's open circuit, or 0
	failed   bool // it is dead for a reason of its own
	skipped  bool // it is dead, and its key's circuit has closed without it
	mortal   bool // the message has a time to live
	expired  bool // its time to live has ended
}

// model is a small broker in memory, with which the test compares the real one. It has a
// standard queue s, whose dead letters also go to d, and a FIFO queue f with circuits. An
// exchange x sends messages to both queues, and a stream is behind x and f (modelStream).
type model struct {
	sealed   bool
	pool     *pgxpool.Pool
	views    *projections.Views
	checker  *invariants.Checker
	messages map[int64]*modelMessage
	open     map[string]bool // keys of the FIFO queue f whose circuit is open
	byHand   map[string]bool // those of them that an operator has opened
	mortal   map[string]bool // queues whose messages expire
	stream   modelStream
	recovers int // counts the recoveries by ID
	past     []remembered
	through  []modelMessage // all messages that were published to the exchange x
}

var modelQueues = []string{"s", "f", "d"}

func (m *model) declare(t *rapid.T, queue string) {
	mode, policy := "standard", `{"max_deliveries": 3, "base_delay": "0 s", "max_delay": "0 s"}`
	if queue == "f" {
		mode, policy = "fifo", `{"max_deliveries": 3, "base_delay": "0 s", "max_delay": "0 s", "dead_letter_expired": true}`
	}
	m.exec(t, `select leat_core.declare_channel($1, 'queue', $2, $3::jsonb || $4::jsonb, 'test')`, queue, mode, policy, m.settings(t, queue))
	if queue != "d" {
		m.exec(t, `select leat.declare_link('x', $1)`, queue)
	}
	if queue == "f" {
		m.exec(t, `select leat.declare_link('f', 't')`)
	}
	m.exec(t, `select leat_core.alter_channel('s', '{"dead_letter_to": "d"}', 'test')
		from leat.channels where name in ('s', 'd') and deleted_at is null having count(*) = 2`)
}

func (m *model) exec(t *rapid.T, sql string, args ...any) {
	_, err := m.pool.Exec(context.Background(), sql, args...)
	require.NoError(t, err, sql)
}

func (m *model) publish(t *rapid.T, commit bool) {
	queue := rapid.SampledFrom([]string{"s", "f", "x", "t"}).Draw(t, "queue")
	keys := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c"}), 1, rapid.SampledFrom([]int{1, 12}).Draw(t, "most")).Draw(t, "keys")
	payloads := make([][]byte, len(keys))
	expiries := make([]*time.Time, len(keys))
	priorities := make([]int, len(keys))
	for i := range payloads {
		payloads[i] = bytes.Repeat([]byte("x"), i)
		if queue != "t" && rapid.IntRange(0, 5).Draw(t, "mortal") == 0 {
			expiries[i] = new(time.Now().Add(time.Hour))
		}
		if queue == "s" || queue == "x" {
			priorities[i] = rapid.SampledFrom([]int{0, 0, 5, 9}).Draw(t, "priority")
		}
	}
	ctx := context.Background()
	tx, err := m.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }() // always free the connection, because rapid reruns a failed case many times
	ids := make([]int64, 1)
	if len(keys) == 1 && expiries[0] == nil && priorities[0] == 0 { // use the function for one message, if the channel allows it
		err = tx.QueryRow(ctx, `select leat.publish($1, $2::bytea, $3)`, queue, payloads[0], keys[0]).Scan(&ids[0])
	} else {
		err = tx.QueryRow(ctx, `select leat.publish_batch($1, $2, $3, expires_ats => $4, priorities => $5)`, queue, payloads, keys, expiries, priorities).Scan(&ids)
	}
	require.NoError(t, err)
	if !commit {
		require.NoError(t, tx.Rollback(ctx))
		return
	}
	require.NoError(t, tx.Commit(ctx))
	for i, id := range ids {
		m.published(t, queue, keys[i], id, expiries[i] != nil)
	}
}

// publishTwice publishes with new dedup IDs, and then again. The first attempt may be refused, or meet a rebuild.
func (m *model) publishTwice(t *rapid.T) {
	p := &brokerPublish{channel: rapid.SampledFrom([]string{"s", "f", "x", "t"}).Draw(t, "queue")}
	batch := m.found(t, `select last_value from leat.position_seq`)[0]
	for i, key := range rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c"}), 1, 4).Draw(t, "keys") {
		producer := rapid.SampledFrom([]string{listedProducer, listedProducer, unlistedProducer}).Draw(t, "producer")
		p.add(key, fmt.Sprint(batch, "-", i), producer, 1+i/2)
	}
	write := p.write
	if rapid.Bool().Draw(t, "during a rebuild") {
		write = p.writeDuringRebuild
	}
	first := write(t, m.pool)
	second := p.repeat(t, m.pool)
	var stored []int // in the order of their IDs, which is that of the stream
	for i := range first {
		if first[i].Status == "stored" {
			require.Equal(t, publishResult{first[i].ID, "duplicate", true}, second[i])
		} else {
			require.Equal(t, "stored", second[i].Status, "after %s", first[i].Status)
		}
		stored = append(stored, i)
	}
	slices.SortFunc(stored, func(a, b int) int { return int(second[a].ID - second[b].ID) })
	for _, i := range stored {
		m.published(t, p.channel, p.keys[i], second[i].ID, false)
	}
}

// published adds a new message to its channel, and to those that its links reach.
func (m *model) published(t *rapid.T, channel, key string, id int64, mortal bool) {
	if channel != "s" {
		m.stream.enter(id, key)
	}
	switch channel {
	case "s", "f":
		m.enter(channel, key, id, id, mortal)
	case "x":
		m.through = append(m.through, modelMessage{id: id, key: key})
		for _, target := range []string{"s", "f"} {
			copies := m.found(t, `select message_id from leat.queue_messages where channel = $1 and origin_message_id = $2`, target, id)
			require.Len(t, copies, 1, "one copy of %d in %s", id, target)
			m.enter(target, key, copies[0], id, mortal)
		}
	}
}

// enter adds a new message.
func (m *model) enter(queue, key string, id, origin int64, mortal bool) {
	one := &modelMessage{id: id, origin: origin, queue: queue, key: key, state: "waiting", mortal: mortal || m.mortal[queue]}
	if queue == "f" && m.open[key] {
		one.state = "dead"
	}
	m.messages[id] = one
}

// age ends every time to live, as if an hour had passed. It edits events for that, so if retention has hashed one of
// them, it also removes the Merkle tree. The log is then like one of a release that had none.
func (m *model) age(t *rapid.T) {
	ctx := context.Background()
	tx, err := m.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }() // always free the connection, because rapid reruns a failed case many times
	_, err = tx.Exec(ctx, `
		set local session_replication_role = replica;
		delete from leat.tree_segments
		where exists (
			select from leat.events where coalesce(expires_at, (data ->> 'expiresAt')::timestamptz) > now() and position < (select first_position from leat.log_begin));
		update leat.events set expires_at = now() where expires_at > now();
		update leat.events set data = data || jsonb_build_object('expiresAt', now()) where (data ->> 'expiresAt')::timestamptz > now();
		update leat.queue_runs set cause = cause || jsonb_build_object('expiresAt', now()) where (cause ->> 'expiresAt')::timestamptz > now();
		update leat.checkpoint_runs set cause = cause || jsonb_build_object('expiresAt', now()) where (cause ->> 'expiresAt')::timestamptz > now();
		update leat.queue_runs set expires_at = now() where expires_at > now();
		update leat.checkpoint_runs set expires_at = now() where expires_at > now()`)
	require.NoError(t, err)
	var now time.Time
	require.NoError(t, tx.QueryRow(ctx, `select now()`).Scan(&now))
	m.checker.EndTTLs(now)
	require.NoError(t, tx.Commit(ctx))
	for _, message := range m.messages {
		message.expired = message.mortal
	}
}

// sweep settles the expired messages: in the FIFO queue f they become dead letters, in other queues they are removed.
func (m *model) sweep(t *rapid.T) {
	m.exec(t, `select leat.sweep(null)`)
	var died []*modelMessage
	for id, message := range m.messages {
		switch {
		case !message.expired || message.state != "waiting":
		case message.queue == "f":
			died = append(died, message)
		default:
			delete(m.messages, id)
		}
	}
	for _, message := range died {
		m.die(t, message)
		// A poll expires only the first messages of a key, and their circuit then holds the later ones before the sweep sees them.
		if slices.ContainsFunc(died, func(earlier *modelMessage) bool { return earlier.key == message.key && earlier.id < message.id }) {
			message.failed = len(m.found(t, `select message_id from leat.dead_letters where message_id = $1 and reason = 'circuit_open'`, message.id)) == 0
		}
	}
}

// recoverDead makes a dead letter ready again, without its attempts and its time to live.
func (m *model) recoverDead(one *modelMessage, admitted bool) {
	one.state, one.attempts, one.admitted, one.failed, one.mortal, one.expired = "waiting", 0, 0, false, m.mortal[one.queue], false
	one.skipped = false
	if admitted {
		one.admitted = m.recovers
	}
}

func (m *model) found(t *rapid.T, sql string, args ...any) []int64 {
	rows, err := m.pool.Query(context.Background(), sql, args...)
	require.NoError(t, err)
	ids, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	require.NoError(t, err)
	return ids
}

// die dead-letters a message for its own failure, as opposed to an open circuit.
func (m *model) die(t *rapid.T, dead *modelMessage) {
	dead.state, dead.failed = "dead", true
	defer func() { dead.admitted = 0 }()
	switch dead.queue {
	case "f":
		m.open[dead.key] = true
		for _, other := range m.messages {
			if other.queue != "f" || other.key != dead.key {
				continue
			}
			if dead.admitted > 0 && other.admitted > dead.admitted && other.id > dead.id { // it was recovered to follow this one
				other.admitted = 0
			}
			if other.state == "waiting" && other.admitted == 0 {
				other.state = "dead"
			}
		}
	case "s":
		copies := m.found(t, `select message_id from leat.queue_messages where channel = 'd' and origin_message_id = $1
			order by message_id desc limit 1`, dead.origin)
		require.Len(t, copies, 1)
		require.Nil(t, m.messages[copies[0]], "the death of %d is new in d", dead.id)
		m.enter("d", dead.key, copies[0], dead.origin, false)
	}
}

// wait returns a message to its queue, where an open circuit may stop it.
func (m *model) wait(message *modelMessage) {
	message.state = "waiting"
	if message.queue == "f" && m.open[message.key] && message.admitted == 0 {
		message.state = "dead"
	}
}

func (m *model) dead(t *rapid.T, queue string) (chosen []*modelMessage, ids []int64) {
	for _, message := range m.messages {
		if message.queue == queue && message.state == "dead" {
			chosen = append(chosen, message)
		}
	}
	slices.SortFunc(chosen, func(a, b *modelMessage) int { return int(a.id - b.id) })
	chosen = slices.DeleteFunc(chosen, func(message *modelMessage) bool {
		return !rapid.Bool().Draw(t, fmt.Sprint("recover ", message.id))
	})
	ids = []int64{}
	for _, message := range chosen {
		ids = append(ids, message.id)
	}
	return chosen, ids
}

func (m *model) recover(t *rapid.T) {
	queue := rapid.SampledFrom(modelQueues).Draw(t, "queue")
	chosen, ids := m.dead(t, queue)
	if len(ids) == 0 {
		return
	}
	mortal := rapid.Bool().Draw(t, "mortal")
	m.exec(t, `select leat.recover($1, $2, case when $3 then interval '1 hour' end, overtake => true)`, queue, ids, mortal)
	m.recovers++
	for _, message := range chosen {
		m.recoverDead(message, queue == "f" && m.open[message.key])
		message.mortal = message.mortal || mortal
	}
}

func (m *model) recoverAll(t *rapid.T) {
	queue := rapid.SampledFrom(modelQueues).Draw(t, "queue")
	m.exec(t, `select leat.recover_all($1)`, queue)
	for _, message := range m.messages {
		if message.queue == queue && message.state == "dead" && (queue != "f" || !m.open[message.key]) {
			m.recoverDead(message, false)
		}
	}
}

func (m *model) circuit(t *rapid.T, what string) {
	key := rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "key")
	if what == "open" {
		m.exec(t, `select leat.open_circuit('f', $1)`, key)
		if !m.byHand[key] {
			m.open[key], m.byHand[key] = true, true
			for _, message := range m.live("f", key) {
				message.admitted = 0
				if message.state == "waiting" {
					message.state = "dead"
				}
			}
		}
		return
	}
	recovers := what == "close and recover"
	if recovers {
		m.exec(t, `select leat.recover_circuit('f', $1, let_expire => true)`, key)
	} else {
		m.exec(t, `select leat.close_circuit('f', $1, recover => false)`, key)
	}
	for _, message := range m.messages {
		if message.queue == "f" && message.key == key && m.open[key] {
			message.admitted = 0
			if recovers && message.state == "dead" && !message.skipped {
				before := *message
				m.recoverDead(message, false)
				if !before.failed { // a held message keeps its expiry
					message.mortal, message.expired = before.mortal, before.expired
				}
			}
			if recovers && message.state == "waiting" && message.expired { // it dies at once, and the circuit stays closed
				message.state = "dead"
				message.failed = true
			}
			message.skipped = message.state == "dead"
		}
	}
	delete(m.open, key)
	delete(m.byHand, key)
}

func (m *model) deleteQueue(t *rapid.T) {
	queue := rapid.SampledFrom(modelQueues).Draw(t, "queue")
	m.exec(t, `select leat_core.delete_channel($1, true, 'test')`, queue)
	for id, message := range m.messages {
		if message.queue == queue {
			delete(m.messages, id)
		}
	}
	if queue == "f" {
		clear(m.open)
		clear(m.byHand)
	}
	m.declare(t, queue)
}

// live lists the messages of a FIFO key that are not dead, in order.
func (m *model) live(queue, key string) []*modelMessage {
	var found []*modelMessage
	for _, message := range m.messages {
		if message.queue == queue && message.key == key && message.state != "dead" {
			found = append(found, message)
		}
	}
	slices.SortFunc(found, func(a, b *modelMessage) int { return int(a.id - b.id) })
	return found
}

// free lists the messages of a key that a poll may take, in order.
func (m *model) free(queue, key string) []*modelMessage {
	var free []*modelMessage
	live := m.live(queue, key)
	if queue == "f" && slices.ContainsFunc(live, func(one *modelMessage) bool { return one.state == "in_flight" }) {
		return nil // only one delivery of a key at a time
	}
	for i, message := range live {
		switch {
		case slices.ContainsFunc(live[:i], func(one *modelMessage) bool { return one.expired && one.admitted < message.admitted }):
			// it was recovered to follow a message that dies now
		case queue == "f" && message.expired && (len(free) > 0 || !m.open[key]):
			return free // no message overtakes this one, and an expired first message blocks its key
		case message.state == "waiting" && !message.expired:
			free = append(free, message)
		}
	}
	return free
}

type polled struct {
	Receipt   string
	MessageID int64
	Attempt   int
}

func (m *model) poll(t *rapid.T) {
	queue := rapid.SampledFrom(modelQueues).Draw(t, "queue")
	limit := rapid.IntRange(1, 8).Draw(t, "max")
	free := map[string][]*modelMessage{}
	waiting := 0
	for _, key := range []string{"a", "b", "c"} {
		free[key] = m.free(queue, key)
		waiting += len(free[key])
	}
	rows, err := m.pool.Query(context.Background(), `select receipt, message_id, attempt from leat.poll($1, $2, '1 hour')`, queue, limit)
	require.NoError(t, err)
	got, err := pgx.CollectRows(rows, pgx.RowToStructByPos[polled])
	require.NoError(t, err)
	require.Len(t, got, min(limit, waiting), "every free message up to max")
	for _, delivery := range got {
		message := m.messages[delivery.MessageID]
		require.NotNil(t, message)
		require.Equal(t, "waiting", message.state)
		require.Equal(t, message.attempts+1, delivery.Attempt)
		if queue == "f" { // G4: in order, from the first message on
			require.Equal(t, free[message.key][0].id, message.id)
			free[message.key] = free[message.key][1:]
		}
	}
	for _, delivery := range got {
		message := m.messages[delivery.MessageID]
		message.state, message.attempts, message.receipt = "in_flight", delivery.Attempt, delivery.Receipt
	}
	if queue == "f" {
		m.sweep(t) // the poll has settled the expired first messages of its keys
	}
}

// some selects messages in flight, all of one queue.
func (m *model) some(t *rapid.T) (queue string, chosen []*modelMessage, receipts []string) {
	queue = rapid.SampledFrom(modelQueues).Draw(t, "queue")
	var flying []*modelMessage
	for _, message := range m.messages {
		if message.queue == queue && message.state == "in_flight" {
			flying = append(flying, message)
		}
	}
	slices.SortFunc(flying, func(a, b *modelMessage) int { return int(a.id - b.id) })
	for _, message := range flying {
		if rapid.Bool().Draw(t, fmt.Sprint(message.id)) {
			chosen = append(chosen, message)
			receipts = append(receipts, message.receipt)
		}
	}
	if receipts == nil {
		receipts = []string{}
	}
	return queue, chosen, receipts
}

func (m *model) settle(t *rapid.T, what string) {
	queue, chosen, receipts := m.some(t)
	if len(chosen) == 0 {
		return
	}
	// A standard queue shows due messages only after a sweep.
	swept := queue != "f" || rapid.Bool().Draw(t, "sweep")
	switch what {
	case "ack":
		m.exec(t, `select leat.ack($1, $2)`, queue, receipts)
	case "release":
		m.exec(t, `select leat.release($1, $2)`, queue, receipts)
	case "extend":
		m.exec(t, `select leat.extend($1, $2, '2 hours')`, queue, receipts)
	case "expire":
		m.exec(t, `select leat.extend($1, $2, '1 microsecond')`, queue, receipts)
		m.sweep(t) // it handles TTLs before leases, so these messages may return to a circuit that it has just opened
		swept = true
	default:
		m.exec(t, `select leat.nack($1, $2, $3, '0 s')`, queue, receipts, what)
	}
	// Update the surviving messages before the dead-lettered ones, because a dead letter may open the circuit, which
	// affects the survivors too.
	var died []*modelMessage
	for _, message := range chosen {
		switch {
		case what == "ack" || what == "discard":
			delete(m.messages, message.id)
		case what == "release":
			message.attempts--
			m.wait(message)
		case what == "deadLetter" || (what != "extend" && message.attempts >= maxAttempts):
			died = append(died, message)
		case what != "extend":
			m.wait(message)
		}
	}
	for _, message := range died {
		m.die(t, message)
		// A poll expires only the first messages of a key, and their circuit then holds the later ones before the sweep sees them.
		if slices.ContainsFunc(died, func(earlier *modelMessage) bool { return earlier.key == message.key && earlier.id < message.id }) {
			message.failed = len(m.found(t, `select message_id from leat.dead_letters where message_id = $1 and reason = 'circuit_open'`, message.id)) == 0
		}
	}
	if swept { // the retry delay after an expired lease is tiny in this test, so it is already over
		m.sweep(t)
	}
	stale := ""
	if what != "extend" {
		require.NoError(t, m.pool.QueryRow(context.Background(),
			`select result from leat.ack($1, $2, partial => true) limit 1`, queue, receipts).Scan(&stale))
		require.NotEqual(t, "settled", stale)
	}
}

func (m *model) purge(t *rapid.T) {
	queue := rapid.SampledFrom(modelQueues).Draw(t, "queue")
	m.exec(t, `select leat_core.purge_queue((leat_core.live_channel($1)).id, 'test')`, queue)
	for id, message := range m.messages {
		if message.queue == queue && m.canCancel(message) {
			delete(m.messages, id)
		}
	}
}

// canCancel reports whether a message waits, in its queue or behind its circuit.
func (m *model) canCancel(message *modelMessage) bool {
	held := message.queue == "f" && m.open[message.key] && message.state == "dead" && !message.failed && !message.skipped
	return held || message.state == "waiting"
}

// change alters or cancels any message. Only those that wait change.
func (m *model) change(t *rapid.T, what string) {
	if len(m.messages) == 0 {
		return
	}
	message := m.messages[rapid.SampledFrom(slices.Sorted(maps.Keys(m.messages))).Draw(t, "message")]
	do := func(kind string, delay time.Duration, priority int) {
		var changed bool
		require.NoError(t, m.pool.QueryRow(context.Background(), `select c.due is not null
			from leat_core.change_waiting((leat_core.live_channel($1)).id, $2, $3::text::leat.event_kind, 'test', clock_timestamp() + $4, $5) c`,
			message.queue, message.id, kind, delay, priority).Scan(&changed))
		require.Equal(t, message.state == "waiting" || what == "cancel" && m.canCancel(message), changed)
	}
	if what == "cancel" {
		do("message.purged", 0, 0)
		if m.canCancel(message) {
			delete(m.messages, message.id)
		}
		return
	}
	priority := 0
	if message.queue != "f" {
		priority = rapid.IntRange(0, 9).Draw(t, "priority")
	}
	if !message.expired { // a message cannot be postponed past its expiry
		do("message.altered", 30*time.Minute, priority)
	}
	if rapid.Bool().Draw(t, "check") {
		m.check(t)
	}
	do("message.altered", 0, priority)
	m.sweep(t)
}

// settings draws a queue's TTL, which affects only later messages, and settings that the test never reaches. The model ignores
// those, because they must change nothing.
func (m *model) settings(t *rapid.T, queue string) map[string]any {
	draw := func(setting string, values ...any) any { return rapid.SampledFrom(values).Draw(t, setting) }
	settings := map[string]any{
		"message_ttl":        draw("ttl", "0", "1 hour"),
		"limit_messages":     draw("messages", 0, 1_000_000),
		"limit_bytes":        draw("bytes", 0, 1_000_000),
		"producers":          draw("producers", []string{}, listedProducers(m.pool)),
		"processing_timeout": draw("timeout", "0", "24 hours"),
		"audited":            draw("audited", false, true),
	}
	if queue != "f" {
		settings["overflow"] = draw("overflow", "reject", "dropOldest", "deadLetterOldest")
		settings["key_concurrency"] = draw("concurrency", 0, 10_000)
	}
	m.mortal[queue] = settings["message_ttl"] != "0"
	return settings
}

// set randomly changes a queue's settings and its maximum priority.
func (m *model) set(t *rapid.T) {
	queue := rapid.SampledFrom(modelQueues).Draw(t, "queue")
	settings := m.settings(t, queue)
	settings["max_priority"] = rapid.SampledFrom([]int{0, 4, 9}).Draw(t, "most")
	m.exec(t, `select leat_core.alter_channel($1, $2::jsonb, 'test')`, queue, settings)
}

// erase erases a message and all its copies. In a stream, an erased message still occupies its offset.
func (m *model) erase(t *rapid.T) {
	origins := slices.Clone(m.stream.origins)
	for _, message := range m.messages {
		origins = append(origins, message.origin)
	}
	if len(origins) == 0 {
		return
	}
	slices.Sort(origins)
	origin := rapid.SampledFrom(slices.Compact(origins)).Draw(t, "origin")
	ctx := context.Background()
	require.NoError(t, pgx.BeginFunc(ctx, m.pool, func(tx pgx.Tx) error {
		redaction, err := eventstore.BeginRedaction(ctx, tx, []domain.Position{domain.Position(origin)})
		require.NoError(t, err)
		_, err = tx.Exec(ctx, `select leat_core.purge_erased(array[$1::bigint], 'test'), leat_core.erase_contents(array[$1::bigint], 'test', 'asked')`, origin)
		require.NoError(t, err)
		return redaction.Finish(ctx, "test")
	}))
	for id, message := range m.messages {
		if message.origin == origin {
			delete(m.messages, id)
		}
	}
	m.through = slices.DeleteFunc(m.through, func(one modelMessage) bool { return one.id == origin })
}

// checkInvariants runs between all steps, because the next one may edit or drop events.
func (m *model) checkInvariants(t *rapid.T) {
	require.NoError(t, m.checker.Read(context.Background(), m.pool))
	if len(m.checker.Violations) > 0 {
		t.Fatal(m.checker.Violations[0])
	}
}

// check compares the queue tables, the log and the model with each other.
func (m *model) check(t *rapid.T) {
	differences, err := m.views.Verify(context.Background(), true, 5)
	require.NoError(t, err)
	require.Empty(t, differences, "the log and the views")
	sample, err := m.views.Sample(context.Background())
	require.NoError(t, err)
	require.Zero(t, sample.Different, "the log and a sample of the views")
	rows, err := m.pool.Query(context.Background(),
		`select channel, message_id, origin_message_id, case when state in ('ready', 'delayed') then 'waiting' else state end, attempts from leat.queue_messages`)
	require.NoError(t, err)
	count := 0
	var queue, state string
	var id, origin int64
	var attempts int
	_, err = pgx.ForEachRow(rows, []any{&queue, &id, &origin, &state, &attempts}, func() error {
		count++
		want := m.messages[id]
		require.NotNil(t, want, "message %d of %s should be gone", id, queue)
		require.Equal(t, want.state, state, "message %d", id)
		require.Equal(t, want.queue, queue, "message %d", id)
		require.Equal(t, want.origin, origin, "message %d", id)
		require.Equal(t, want.attempts, attempts, "attempts of message %d", id)
		return nil
	})
	require.NoError(t, err)
	require.Len(t, m.messages, count, "messages in the views")
	open := m.found(t, `select count(*) from leat.circuits c join leat.channels q on q.id = c.channel_id and q.deleted_at is null
		where c.state = 'open'`)
	require.EqualValues(t, len(m.open), open[0], "open circuits")
	m.checkStream(t)
	m.remember(t)
}

// G1, G4, G5 and G7: after random commands, the log, the tables and a small model have the
// same state of each message, before and after a rebuild.
func TestG1G4G5G7Model_Long(t *testing.T) {
	t.Parallel()
	checkModel(t, false, []string{
		"publish", "publish", "publish", "poll", "poll", "poll", "ack", "ack", "retry", "deadLetter", "discard",
		"release", "extend", "expire", "roll back", "purge", "alter", "alter", "cancel", "rebuild", "checkpoint",
		"recover", "recover all", "open", "close", "close and recover", "delete", "age", "age",
		"trim", "redrive", "republish", "point", "point", "delete stream", "drop", "erase", "erase", "set", "set",
		"publish twice", "publish twice",
	})
}

func checkModel(t *testing.T, sealed bool, actions []string) {
	t.Helper()
	var (
		pool          *pgxpool.Pool
		tried, passed int
	)
	// A sealed (hash-chained) log keeps its partitions, so each test case slows down the later ones. With -short, run
	// only a few cases.
	few := sealed && testing.Short()
	rapid.Check(t, func(rt *rapid.T) {
		if few && tried == passed && passed >= 5 { // skip cases only while all pass: after a failure, rapid needs them for shrinking
			return
		}
		if few && tried > 0 {
			pool.Close()
		}
		if few || tried == 0 {
			pool = dbtest.NewYoung(t)
			dbtest.Partitions(t, pool, modelPartition)
		}
		tried++
		_, err := pool.Exec(context.Background(), `select leat_core.delete_channel(name, true, 'test') from leat.channels where deleted_at is null`)
		require.NoError(rt, err)
		m := &model{
			sealed: sealed, pool: pool, views: projections.New(pool, slog.New(slog.DiscardHandler)),
			messages: map[int64]*modelMessage{}, open: map[string]bool{}, byHand: map[string]bool{}, mortal: map[string]bool{},
		}
		m.checker = invariants.New(m.found(rt, `select coalesce(max(position), 0) from leat.events`)[0])
		m.exec(rt, `select leat_core.declare_channel('x', 'exchange', 'fanout', '{}', 'test')`)
		m.declareStream(rt)
		for _, queue := range []string{"d", "s", "f"} {
			m.declare(rt, queue)
		}
		m.checkInvariants(rt)
		for step := range rapid.IntRange(10, 60).Draw(rt, "steps") {
			checkStep := m.beginStep(rt)
			switch action := rapid.SampledFrom(actions).Draw(rt, "action"); action {
			case "publish", "roll back":
				m.publish(rt, action == "publish")
			case "publish twice":
				m.publishTwice(rt)
			case "poll":
				m.poll(rt)
			case "purge":
				m.purge(rt)
			case "alter", "cancel":
				m.change(rt, action)
			case "set":
				m.set(rt)
			case "recover":
				m.recover(rt)
			case "recover all":
				m.recoverAll(rt)
			case "open", "close", "close and recover":
				m.circuit(rt, action)
			case "delete":
				m.deleteQueue(rt)
			case "age":
				m.age(rt)
			case "trim":
				m.trim(rt)
			case "redrive":
				m.redrive(rt)
			case "drop":
				m.drop(rt)
			case "erase":
				m.erase(rt)
			case "republish":
				m.republish(rt)
			case "point":
				m.point(rt)
			case "delete stream":
				m.exec(rt, `select leat_core.delete_channel('t', true, 'test')`)
				m.declareStream(rt)
				m.exec(rt, `select leat.declare_link('f', 't')`)
			case "rebuild":
				m.spoil(rt)
				_, err := m.views.Rebuild(context.Background(), 0)
				require.NoError(rt, err)
				m.exec(rt, `select setval('leat.position_seq', last_value + $1) from leat.position_seq`, modelPartition) // skip ahead, so that a partition can be closed
				m.exec(rt, `select leat_core.make_partitions($1), leat_core.close_partitions()`, modelPartition)
			case "checkpoint":
				m.exec(rt, `select leat_core.checkpoint(0)`)
				m.snapshot(rt)
			default:
				m.settle(rt, action)
			}
			checkStep()
			m.checkInvariants(rt)
			if step%5 == 0 {
				m.check(rt)
			}
		}
		m.check(rt)
		m.checkPast(rt)
		passed++
	})
}
