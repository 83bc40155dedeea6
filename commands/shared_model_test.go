package commands_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/migrations/dbtest"
)

// These tests send the same random requests to a shared statement and to the function for one channel, which defines the result.
// Each round has new channels, and gives one of them the next setting or state from a list, so that even a short run meets them all.

func TestSharedWriteEqualsSeparateWrites(t *testing.T) {
	t.Parallel()
	compareWrites(t, 1)
}

func TestSharedWriteEqualsSeparateWrites_Long(t *testing.T) {
	t.Parallel()
	compareWrites(t, dbtest.Rounds(5, 50))
}

func TestSharedClaimEqualsSeparateClaims(t *testing.T) {
	t.Parallel()
	compareClaims(t, 1)
}

func TestSharedClaimEqualsSeparateClaims_Long(t *testing.T) {
	t.Parallel()
	compareClaims(t, dbtest.Rounds(5, 50))
}

func compareWrites(t *testing.T, passes int) {
	t.Helper()
	l := newPathLab(t)
	for range passes {
		for _, mode := range []string{"standard", "stream"} {
			write := func() {
				groups := l.randomWrites()
				l.compare(separateWrites(groups), sharedWrite(mode == "stream" || l.r.IntN(2) == 0, groups))
			}
			l.rounds(mode, func(c channelColumn) columnClass { return c.writes }, write)
		}
	}
	require.Greater(t, l.sharedChannels("message.published"), l.declared/3)
	require.Positive(t, l.sharedChannels("message.delivered"))
	require.Positive(t, l.sharedVersionedStreams())
}

func compareClaims(t *testing.T, passes int) {
	t.Helper()
	l := newPathLab(t)
	for range passes {
		l.rounds("standard", func(c channelColumn) columnClass { return c.claims }, func() {
			l.addBacklogs()
			linkTarget := l.channels[len(l.channels)-1] + 1
			groups := l.randomClaims(append([]int{linkTarget}, l.channels...))
			l.compare(separateClaims(groups), sharedClaim(groups))
		})
	}
	require.Greater(t, l.sharedChannels("message.delivered"), l.declared/3)
}

// pathLab compares the two paths.
type pathLab struct {
	broker
	r        *rand.Rand
	declared int

	// Of the current round:
	mode     string
	channels []int
	began    int64    // a position before its events
	changes  []string // what was done to its channels
}

// firstLabPosition makes positions the only numbers with seven digits.
const firstLabPosition = 1_000_000

func newPathLab(t *testing.T) *pathLab {
	t.Helper()
	l := &pathLab{broker: serve(t, dbtest.NewYoung(t), commands.Config{}), r: dbtest.Random(t)}
	l.execute(`select setval('leat.position_seq', $1)`, firstLabPosition)
	return l
}

func (l *pathLab) oneOf(values ...string) string { return values[l.r.IntN(len(values))] }

func (l *pathLab) drawPosition() (position int64) {
	require.NoError(l.t, l.pool.QueryRow(ctx, `select nextval('leat.position_seq')`).Scan(&position))
	return position
}

// Changes are statements about the channel c.
const (
	eraseKey  = "erase the key a" // done by the broker
	ofChannel = ` from leat.channels c where c.id = $1 and c.deleted_at is null`
)

// labStates are the changes that are not settings.
var labStates = []string{
	eraseKey,
	`update leat.dedup set expires_at = now() - interval '1 hour' where channel_id = $1`,
	`update leat.stream_heads set closed = true where channel_id = $1`,
	`select leat.declare_link(c.name, (select name from leat.channels order by id desc limit 1))` + ofChannel,
	`select leat_core.delete_channel(c.name, true, 'test')` + ofChannel,
	`select leat_core.raise_floor(c)` + ofChannel + ` and c.kind = 'queue'`,
	`select leat_core.lose_views()` + ofChannel,
	`update leat.views_alive set low_until = 'infinity'` + ofChannel,
}

// settings returns the changes of settings that the round's channels can have.
func (l *pathLab) settings(class func(channelColumn) columnClass) (relevant, all []string) {
	for _, column := range channelColumns {
		applicable := texts(l.t, l.pool, `select name from leat_core.channel_settings()
			where name = $1 and name <> 'dead_letter_to' and leat_core.why_inapplicable($2, $3, scope) is null`, column.name, kindOfMode(l.mode), l.mode)
		if len(applicable) == 0 {
			continue
		}
		change := `select leat_core.alter_channel(c.name, '` + column.patch() + `', 'test')` + ofChannel
		all = append(all, change)
		if class(column) != irrelevant {
			relevant = append(relevant, change)
		}
	}
	return relevant, all
}

func kindOfMode(mode string) string {
	if mode == "stream" {
		return "stream"
	}
	return "queue"
}

// rounds runs a round for each state and relevant setting, and calls step before and after that change.
func (l *pathLab) rounds(mode string, class func(channelColumn) columnClass, step func()) {
	l.mode = mode
	relevant, all := l.settings(class)
	for _, change := range append(relevant, labStates...) {
		l.began = l.drawPosition()
		l.changes = nil
		l.channels = l.declareMany(fmt.Sprint("c", l.declared, "-"), mode, 5)[:4] // the last is the target of links
		l.declared += len(l.channels)
		if mode == "stream" {
			l.makeMostVersioned()
		}
		l.change(l.oneOf(all...))
		step()
		l.change(l.oneOf(all...))
		l.change(change)
		step()
		step()
		l.execute(`update leat.views_alive set low_until = null;
			update leat.stream_heads set closed = false where closed;
			select leat_core.rebuild_views() where not exists (select from leat.views_alive)`)
	}
	l.verify()
}

// declareMany declares channels whose names are a prefix and a number from 0, and returns their IDs.
func (b broker) declareMany(prefix, mode string, n int) (channels []int) {
	b.t.Helper()
	require.NoError(b.t, b.pool.QueryRow(ctx, `select array_agg((d.channel).id)
		from generate_series(0, $4 - 1) n,
			leat_core.declare_channel($1::text || n, $2, $3, case when $2 = 'queue' then '{"lease": "01:00:00"}' else '{}' end::jsonb, 'test') d`,
		prefix, kindOfMode(mode), mode, n).Scan(&channels))
	return channels
}

// makeMostVersioned leaves at most two of the round's streams without versions.
func (l *pathLab) makeMostVersioned() {
	for _, i := range l.r.Perm(len(l.channels))[l.r.IntN(3):] {
		l.execute(`select leat_core.alter_channel(c.name, '{"versioned": true}', 'test')`+ofChannel, l.channels[i])
		l.changes = append(l.changes, fmt.Sprint(l.channels[i], ": versioned"))
	}
}

func (l *pathLab) change(change string) {
	channel := l.channels[l.r.IntN(len(l.channels))]
	l.changes = append(l.changes, fmt.Sprint(channel, ": ", change))
	if change == eraseKey {
		l.erase(commands.EraseRequest{Channel: texts(l.t, l.pool, `select c.name`+ofChannel, channel)[0], RoutingKey: new("a")})
	} else {
		l.execute(change, channel)
	}
}

func (l *pathLab) randomWrites() (groups []writeGroup) {
	isBare := l.r.IntN(6) == 0
	for _, channel := range l.channels {
		g := writeGroup{channel: channel, oversized: l.r.IntN(2) == 0, separately: l.r.IntN(4) == 0}
		if l.mode != "stream" {
			g.claimedUpTo = l.oneOf("", "0", "0", "9999999")
			g.consumer = l.oneOf("", "worker", "other")
			g.lease = l.oneOf("", "3 hours")
		}
		expectsVersions := l.r.IntN(20) == 0 || l.mode == "stream" && l.r.IntN(3) == 0
		request := 1
		for range 1 + l.r.IntN([]int{1, 3, 3, 5, 5, 30}[l.r.IntN(6)]) {
			m := l.randomMessage()
			if isBare {
				m = groupMessage{key: m.key, payload: m.payload}
			}
			if expectsVersions {
				l.addExpectation(&m)
			}
			request += l.r.IntN(2)
			m.request = request
			g.messages = append(g.messages, m)
		}
		groups = append(groups, g)
	}
	return groups
}

func (l *pathLab) randomMessage() groupMessage {
	m := groupMessage{
		key:         l.oneOf("", "a", "a", "b", strings.Repeat("k", 255)), // long keys make short runs
		payload:     l.oneOf("", "x", "yy", "zzzzz"),
		actor:       l.oneOf("", "ann", "ann/1", "bob"),
		headers:     l.oneOf("", "", `{}`, `{"z": 1e3, "a": "é"}`),
		contentType: l.oneOf("", "application/json", "text/plain"),
		dedupID:     l.oneOf("", fmt.Sprint(l.oneOf("id", "leat:"), l.r.Uint64())),
		cause:       l.r.Int64N(2) * l.began,
	}
	switch odds := l.r.IntN(200); {
	case odds < 1:
		m.cause = 1 << 40 // no message has this ID yet
	case odds < 3:
		m.headers = `{"leat-recall": 1, "a": 2}`
	case odds < 7:
		m.dedupID = "same1" // with other content
	case odds < 9:
		m.dedupID, m.headers = "abroad", `{"leat-foreign-causes": "17@0123456789abcdef"}`
	case odds < 37:
		return groupMessage{key: "a", payload: "same", actor: "ann", dedupID: l.oneOf("same1", "same2"), cause: m.cause}
	}
	return m
}

// addExpectation lets a message expect versions. In a versioned stream, most of these hold.
func (l *pathLab) addExpectation(m *groupMessage) {
	switch odds := l.r.IntN(20); {
	case odds < 10:
		m.key = fmt.Sprint("new", l.r.Uint64())
		m.expected = "0"
	case odds < 13:
		m.expected = l.oneOf("0", "1", "2")
	case odds < 16:
		m.unchanged = l.oneOf(`{"unused": 0}`, `{"a": 0}`, `{"b": 1}`)
	case odds < 18:
		m.key = fmt.Sprint("new", l.r.Uint64())
		m.expected = "0"
		m.basis = "{1,1,0,-2}" // of another stream
	}
}

// addBacklogs publishes to most queues, at times with priorities, delays, TTLs or large payloads, and retries some deliveries.
func (l *pathLab) addBacklogs() {
	const whileHealthy = ` and exists (select from leat.views_alive where low_until is null)`
	for _, queue := range l.channels {
		for range l.r.IntN(4) {
			messages := make([]groupMessage, 1+l.r.IntN(5))
			for i := range messages {
				messages[i] = l.randomMessage()
			}
			if l.r.IntN(20) == 0 {
				messages[0].payload = strings.Repeat("z", 9000)
			}
			args := messageArgs(messages)
			args["queue"] = queue
			args["priorities"] = columnOf(messages, func(groupMessage) string { return l.oneOf("0", "0", "0", "0", "5", "15") })
			args["delays"] = columnOf(messages, func(groupMessage) *string { return nullable(l.oneOf("", "", "", "", "", "", "6 hours")) })
			args["ttls"] = columnOf(messages, func(groupMessage) *string { return nullable(l.oneOf("", "", "", "", "", "8 hours", "1 us")) })
			l.execute(`select leat_core.write_messages(c.id, false, priorities => @priorities::text[]::smallint[], delays => @delays::text[]::interval[],
				ttls => @ttls::text[]::interval[], `+messageParameters+`) from leat.channels c where c.id = @queue`+whileHealthy, args)
		}
		if l.r.IntN(3) == 0 {
			l.execute(`select leat.nack(c.name, array[p.receipt], 'retry', '0')
				from (select c.name`+ofChannel+whileHealthy+` offset 0) c, leat.poll(c.name, 2) p`, queue)
		}
	}
}

func (l *pathLab) randomClaims(queues []int) (groups []claimGroup) {
	positions := l.drawPosition() - l.began
	for _, queue := range queues {
		g := claimGroup{queue: queue, grain: 1 + l.r.IntN(3)}
		for range 1 + l.r.IntN(3) {
			g.wants = append(g.wants, []int{1, 1, 2, 3, 100}[l.r.IntN(5)])
			g.leases = append(g.leases, nullable(l.oneOf("", "3 hours")))
			g.consumers = append(g.consumers, nullable(l.oneOf("", "worker", "other")))
		}
		for range 10 * l.r.IntN(2) {
			g.fromIDs = append(g.fromIDs, new(l.began+l.r.Int64N(positions)))
		}
		groups = append(groups, g)
	}
	l.r.Shuffle(len(groups), func(i, j int) { groups[i], groups[j] = groups[j], groups[i] })
	return groups
}

// compare runs both paths from the same state, and keeps the effects of the shared one.
func (l *pathLab) compare(separate, shared *pgx.Batch) {
	want := l.outcome(separate, pgx.Tx.Rollback)
	have := l.outcome(shared, pgx.Tx.Commit)
	require.Equal(l.t, want, have, "after %s", strings.Join(l.changes, "\n"))
}

// labStateSQL returns the events after a position, and the views of the channels from an ID.
const labStateSQL = `select jsonb_strip_nulls(entry)::text from (
	(select to_jsonb(e) from leat.events e where position > $1 order by channel_id, position)
	union all (select to_jsonb(r) from leat.queue_runs r where channel_id >= $2 order by channel_id, first_id)
	union all (select to_jsonb(u) from leat.unplaced u where channel_id >= $2 order by channel_id, first_id)
	union all (select to_jsonb(d) from leat.dedup d where channel_id >= $2 order by channel_id, dedup_id)
	union all (select jsonb_build_array(l.message_id, l.answer) from leat.lasting_dedup l join leat.events e on e.position = l.message_id
		where e.position > $1 order by e.channel_id, e.position)
	union all (select to_jsonb(h) from leat.stream_heads h where channel_id >= $2 order by channel_id)
	union all (select to_jsonb(k) from leat.stream_keys k where channel_id >= $2 order by channel_id, routing_key, version)
	union all (select jsonb_build_array(channel_id, sum(messages), sum(bytes)) from leat.queue_sizes where channel_id >= $2 group by channel_id order by channel_id)
) s (entry)`

// outcome returns the events, views and responses of the calls, or their error.
func (l *pathLab) outcome(calls *pgx.Batch, end func(pgx.Tx, context.Context) error) string {
	before := l.drawPosition()
	tx, err := l.pool.Begin(ctx)
	require.NoError(l.t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	calls.Queue(labStateSQL, before, l.channels[0])
	lines, err := sendCalls(tx, calls)
	if err != nil {
		var refused *pgconn.PgError
		require.ErrorAs(l.t, err, &refused)
		require.Contains(l.t, []string{"LE001", "LE002", "LE038", "LE080"}, refused.Code, "%v in %s", err, refused.Where)
		return err.Error()
	}
	require.NoError(l.t, end(tx, ctx))
	return l.normalize(strings.Join(lines, "\n"), before)
}

var timeOrPosition = regexp.MustCompile(`\d{4}-\d\d-\d\dT[^"]+|\b\d{7}\b`)

// roundStart is a reading of the position counter, so it depends on how many other queues were served before.
var roundStart = regexp.MustCompile(`"round": \d+`)

// normalize rounds times to hours from now, and numbers the new positions as they appear. The order of the rows still shows the
// order of positions within a channel.
func (l *pathLab) normalize(outcome string, before int64) string {
	numbers := map[int64]int{}
	return timeOrPosition.ReplaceAllStringFunc(roundStart.ReplaceAllString(outcome, `"round"`), func(found string) string {
		if at, err := time.Parse(time.RFC3339Nano, found); err == nil {
			return time.Until(at).Round(time.Hour).String()
		}
		position, err := strconv.ParseInt(found, 10, 64)
		require.NoError(l.t, err)
		if position <= before {
			return found
		}
		if numbers[position] == 0 {
			numbers[position] = len(numbers) + 1
		}
		return fmt.Sprint("#", numbers[position])
	})
}
