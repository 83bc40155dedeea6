package commands_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// republish runs a republish that must finish.
func (b broker) republish(req commands.RepublishRequest) eventstore.Republish {
	b.t.Helper()
	r, err := b.Republish(ctx, req)
	require.NoError(b.t, err)
	require.True(b.t, r.Finished)
	return r
}

// inTurns makes numbered messages whose keys take turns.
func inTurns(n, keys int) []commands.Message {
	out := make([]commands.Message, n)
	for i := range out {
		out[i] = message(fmt.Sprintf("k.%d", i%keys), fmt.Sprint(i))
	}
	return out
}

// Messages that a channel had, acked or not, are published again to another channel. They
// are new messages in the same order, with the same origins.
func TestRepublish(t *testing.T) {
	t.Parallel()
	for _, source := range []string{spec.Standard, spec.FIFO, spec.Stream} {
		for _, target := range []string{spec.Standard, spec.FIFO, spec.Stream} {
			t.Run(source+" to "+target, func(t *testing.T) {
				t.Parallel()
				b := setup(t)
				b.declareAny("from", source)
				b.declareAny("to", target)
				b.declare("other", spec.Standard, commands.PolicyPatch{})
				ids := b.publish("from", inTurns(10, 3)...)
				b.publishTexts("other", "k.0", "no")
				if source != spec.Stream {
					b.ack("from", b.receive("from", 1)...)
				}
				dry := b.republish(commands.RepublishRequest{Source: "from", Target: "to", DryRun: true})
				require.EqualValues(t, 10, dry.Messages)
				require.EqualValues(t, 10, dry.Bytes)
				require.Zero(t, dry.ID)
				done := b.republish(commands.RepublishRequest{Source: "from", Target: "to", Actor: "auditor"})
				require.EqualValues(t, 10, done.Messages)
				require.EqualValues(t, 10, done.Copies)
				require.InDelta(t, 1, done.Done, 0)
				require.Equal(t, numbered(10), b.contents())
				require.Equal(t, ids, b.origins())
				b.verify()
			})
		}
	}
}

// Undoing a purge must not send next week's reminders today.
func TestRepublishKeepsDueTimes(t *testing.T) {
	t.Parallel()
	b := setup(t)
	times := func(queue string) []string {
		return texts(t, b.pool, `
			select concat_ws(' ', routing_key, round(extract(epoch from case when state = 'delayed' then due_at end - now()) / 3600),
				round(extract(epoch from expires_at - now()) / 3600))
			from leat.queue_messages where channel = $1 order by routing_key`, queue)
	}
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.declare("copies", spec.Standard, commands.PolicyPatch{})
	b.stream("stream", commands.PolicyPatch{})
	b.link("q", "copies", spec.Match{})
	b.link("q", "stream", spec.Match{})
	ids := b.publish("q",
		commands.Message{RoutingKey: "a", TTL: time.Hour},
		commands.Message{RoutingKey: "b", Delay: 5 * time.Hour, TTL: 7 * time.Hour},
		commands.Message{RoutingKey: "c", Delay: 5 * time.Hour, TTL: 7 * time.Hour},
		commands.Message{RoutingKey: "d"},
		commands.Message{RoutingKey: "e", Delay: 5 * time.Hour})
	reschedule := func(id domain.MessageID, delay time.Duration) {
		_, err := b.AlterMessage(ctx, "ann", "q", id, commands.MessagePatch{Delay: &delay})
		require.NoError(t, err)
	}
	reschedule(ids[2], 0)
	reschedule(ids[3], 2*time.Hour)
	reschedule(ids[4], 3*time.Hour)
	b.execute(`select setval('leat.position_seq', nextval('leat.position_seq') + 20000)`) // another index has events that are far from their message
	reschedule(ids[4], 9*time.Hour)
	b.execute(`select leat_core.purge_queue(c.id, 'ann') from leat.channels c where c.kind = 'queue'`)

	want := []string{"a", "b 5 7", "c", "d 2", "e 9"}
	b.republish(commands.RepublishRequest{Source: "q", Target: "q", IDs: ids, SkipLinks: new(false)})
	require.Equal(t, want, times("q"))
	require.Equal(t, want, times("copies"))

	b.declare("all", spec.Standard, commands.PolicyPatch{MessageTTL: new(time.Hour)})
	b.republish(commands.RepublishRequest{Source: "copies", Target: "all"})
	require.Equal(t, []string{"a 1", "a 1", "b 5 6", "b 5 6", "c 1", "c 5 6", "d 1", "d 2 3", "e 5 6", "e 9 10"}, slices.Sorted(slices.Values(times("all"))))
	b.verify()
}

// declareAny makes a queue of a mode, or a stream.
func (b broker) declareAny(name, what string) {
	b.t.Helper()
	if what == spec.Stream {
		b.stream(name, commands.PolicyPatch{})
		return
	}
	b.declare(name, what, commands.PolicyPatch{})
}

const copiesSQL = `
	from leat.channels c
	join leat.events e on e.channel_id = c.id and e.kind = 'message.copied'
	cross join lateral unnest(e.message_ids, e.origin_ids) with ordinality i (id, origin, n)
	join leat.events o on o.position = i.origin
	where c.name = 'to'
	order by e.stream_offset + i.n, i.id`

// contents returns the payloads of the copies in the channel "to", in order.
func (b broker) contents() []string {
	b.t.Helper()
	return texts(b.t.(*testing.T), b.pool, `select convert_from(o.payload, 'UTF8')`+copiesSQL)
}

// origins returns the origins of the copies in the channel "to".
func (b broker) origins() []domain.MessageID {
	b.t.Helper()
	var ids []domain.MessageID
	for _, text := range texts(b.t.(*testing.T), b.pool, `select i.origin::text`+copiesSQL) {
		id, err := domain.ParseMessageID(text)
		require.NoError(b.t, err)
		ids = append(ids, id)
	}
	return ids
}

// whole selects all messages that a channel has had.
func whole(source, target string) commands.RepublishRequest {
	return commands.RepublishRequest{Source: source, Target: target, Actor: "auditor"}
}

// Positions, times, offsets and a pattern of keys limit a range.
func TestRepublishRange(t *testing.T) {
	t.Parallel()
	for _, source := range []string{spec.Standard, spec.Stream} {
		t.Run(source, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declareAny("from", source)
			b.stream("to", commands.PolicyPatch{})
			old := b.publish("from", inTurns(4, 2)...)
			var between time.Time
			require.NoError(t, b.pool.QueryRow(ctx, `select clock_timestamp()`).Scan(&between))
			ids := b.publish("from", message("k.0", "4"), message("", "5"), message("k.1.x", "6"), message("k.1", "7"))
			pattern := func(text string) eventstore.Pattern {
				p, err := eventstore.ParsePattern(text)
				require.NoError(t, err)
				return p
			}
			for name, test := range map[string]struct {
				req  commands.RepublishRequest
				want string
			}{
				"from":       {commands.RepublishRequest{From: domain.Position(ids[1])}, "5 6 7"},
				"to":         {commands.RepublishRequest{To: domain.Position(old[2])}, "0 1 2"},
				"both":       {commands.RepublishRequest{From: domain.Position(old[3]), To: domain.Position(ids[0])}, "3 4"},
				"empty":      {commands.RepublishRequest{Until: time.Unix(1, 0)}, ""},
				"since":      {commands.RepublishRequest{Since: between}, "4 5 6 7"},
				"until":      {commands.RepublishRequest{Until: between}, "0 1 2 3"},
				"key":        {commands.RepublishRequest{Pattern: pattern("k.1")}, "1 3 7"},
				"keys":       {commands.RepublishRequest{Pattern: pattern("*.1.#")}, "1 3 6 7"},
				"empty key":  {commands.RepublishRequest{Pattern: pattern("")}, "5"},
				"no such":    {commands.RepublishRequest{Pattern: pattern("K.1")}, ""},
				"key, since": {commands.RepublishRequest{Pattern: pattern("k.0"), Since: between}, "4"},
			} {
				test.req.Source, test.req.Target, test.req.DryRun = "from", "to", true
				dry := b.republish(test.req)
				require.Len(t, strings.Fields(test.want), int(dry.Messages), name)
				test.req.DryRun = false
				before := len(b.contents())
				require.Equal(t, dry.Messages, b.republish(test.req).Messages, name)
				require.Equal(t, test.want, strings.Join(b.contents()[before:], " "), name)
			}
			if source == spec.Stream {
				before := len(b.contents())
				req := whole("from", "to")
				req.FromOffset, req.ToOffset = new(domain.Offset(2)), new(domain.Offset(5))
				require.EqualValues(t, 4, b.republish(req).Messages)
				require.Equal(t, "2 3 4 5", strings.Join(b.contents()[before:], " "))
			}
			b.verify()
		})
	}
}

// Invalid requests are refused, and the error names the field.
func TestRepublishRefusals(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.stream("s", commands.PolicyPatch{})
	for name, test := range map[string]struct {
		req   commands.RepublishRequest
		code  domain.Code
		field string
	}{
		"no source":      {whole("nowhere", "q"), domain.ChannelNotFound, "source"},
		"no target":      {whole("q", "nowhere"), domain.ChannelNotFound, "target"},
		"bad name":       {whole("..", "q"), domain.InvalidField, "source"},
		"ahead":          {commands.RepublishRequest{Source: "q", Target: "q", From: 1 << 40}, domain.PositionAhead, "from"},
		"to come":        {commands.RepublishRequest{Source: "q", Target: "q", Since: time.Now().Add(time.Hour)}, domain.PositionAhead, "since"},
		"ends early":     {commands.RepublishRequest{Source: "q", Target: "q", From: 5, To: 3}, domain.InvalidField, "to"},
		"offset early":   {commands.RepublishRequest{Source: "s", Target: "q", FromOffset: new(domain.Offset(2)), ToOffset: new(domain.Offset(1))}, domain.InvalidField, "toOffset"},
		"over too soon":  {commands.RepublishRequest{Source: "q", Target: "q", Since: time.Unix(2, 0), Until: time.Unix(1, 0)}, domain.InvalidField, "until"},
		"negative":       {commands.RepublishRequest{Source: "q", Target: "q", From: -1}, domain.InvalidField, "from"},
		"too fast":       {commands.RepublishRequest{Source: "q", Target: "q", Rate: 1 << 30}, domain.InvalidField, "rate"},
		"no stream":      {commands.RepublishRequest{Source: "q", Target: "q", ToOffset: new(domain.Offset(1))}, domain.InvalidField, "toOffset"},
		"offset ahead":   {commands.RepublishRequest{Source: "s", Target: "q", FromOffset: new(domain.Offset(1))}, domain.OffsetAhead, "fromOffset"},
		"bad, in dryrun": {commands.RepublishRequest{Source: "q", Target: "nowhere", DryRun: true}, domain.ChannelNotFound, "target"},
	} {
		_, err := b.Republish(ctx, test.req)
		require.Equal(t, test.code, refusal(t, err).Code, name)
		require.Equal(t, test.field, refusal(t, err).Field, name)
	}
	_, err := b.ResumeRepublish(ctx, commands.ResumeRequest{ID: 4711})
	require.Equal(t, domain.RepublishNotFound, refusal(t, err).Code)
	require.Empty(t, texts(t, b.pool, `select r::text from leat.republishes r`))
}

// The source may be deleted, and it may be the target. A republish never publishes its own
// messages again. A deleted target is not mistaken for a new channel with the same name.
func TestRepublishOfDeletedChannels(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.publish("q", inTurns(3, 1)...)
	require.EqualValues(t, 3, b.republish(whole("q", "q")).Messages)
	require.Equal(t, "ready:6", b.states("q"))
	require.NoError(t, b.DeleteChannel(ctx, "test", "q", true))
	b.declare("to", spec.Standard, commands.PolicyPatch{})
	require.EqualValues(t, 6, b.republish(whole("q", "to")).Messages)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	require.Zero(t, b.republish(whole("q", "to")).Messages, "the one that has the name now")

	stopped, cancel := context.WithCancel(ctx)
	req := whole("to", "q")
	req.Progress = func(eventstore.Republish) { cancel() }
	left, err := b.Republish(stopped, req)
	require.ErrorIs(t, err, context.Canceled)
	require.NoError(t, b.DeleteChannel(ctx, "test", "q", true))
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	_, err = b.ResumeRepublish(ctx, commands.ResumeRequest{ID: left.ID})
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	require.Empty(t, b.states("q"))
	b.verify()
}

// A republish to an exchange follows links. Messages without a route are skipped and counted.
// Behind an open circuit, messages go to the dead letters.
func TestRepublishThroughLinks(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	b.stream("s", commands.PolicyPatch{})
	_, _, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "x", Kind: spec.Exchange, Type: spec.Topic})
	require.NoError(t, err)
	for _, target := range []string{"f", "s"} {
		_, _, err = b.DeclareLink(ctx, "test", spec.LinkSpec{Source: "x", Target: target, Match: spec.Match{Pattern: new("k.0")}})
		require.NoError(t, err)
	}
	b.publish("q", inTurns(9, 3)...)
	b.publish("x", message("none", "lost"))
	_, err = b.OpenCircuit(ctx, commands.CircuitRequest{Queue: "f", RoutingKey: "k.0"})
	require.NoError(t, err)
	dry := whole("q", "x")
	dry.DryRun = true
	for _, r := range []eventstore.Republish{b.republish(dry), b.republish(whole("q", "x"))} {
		require.EqualValues(t, 3, r.Messages)
		require.EqualValues(t, 6, r.Copies)
		require.EqualValues(t, 6, r.Unroutable)
	}
	require.Equal(t, "dead:3", b.states("f"))
	require.Equal(t, []string{"0 0 k.0", "1 3 k.0", "2 6 k.0"}, b.streamed("s"))
	require.EqualValues(t, 1, b.republish(whole("x", "q")).Messages, "what was published to an exchange")
	b.verify()
}

// Several clients publish through an exchange in one transaction, so their copies are spread over several events. The
// republish keeps the order of each key, wherever a page ends.
func TestRepublishKeepsTheOrderOfKeys_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	_, _, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "x", Kind: spec.Exchange, Type: spec.Fanout})
	require.NoError(t, err)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	_, _, err = b.DeclareLink(ctx, "test", spec.LinkSpec{Source: "x", Target: "f"})
	require.NoError(t, err)
	for round := range 3 {
		n := 12
		var keys, payloads, actors []string
		for i := range n {
			keys, payloads, actors = append(keys, fmt.Sprint(i%2)), append(payloads, fmt.Sprint(round*n+i)), append(actors, fmt.Sprint(i*7%3))
		}
		exec(t, b.pool, `
			select leat_core.write_messages(c.id, true, $1::text[],
				array(select convert_to(p, 'UTF8') from unnest($2::text[]) with ordinality u (p, n) order by n), $3::text[])
			from leat.channels c where c.name = 'x'`, keys, payloads, actors)
	}
	for size := 1; size <= 13; size += 3 {
		name := fmt.Sprint("to", size)
		b.stream(name, commands.PolicyPatch{})
		b.steps("f", name, size)
		for key := range 2 {
			var want, got []string
			for i := key; i < 36; i += 2 {
				want = append(want, fmt.Sprint(i))
			}
			for _, line := range b.streamed(name) {
				if fields := strings.Fields(line); fields[2] == fmt.Sprint(key) {
					got = append(got, fields[1])
				}
			}
			require.Equal(t, want, got, "key %d in steps of %d", key, size)
		}
	}
	b.verify()
}

// steps runs a republish in pages of the given size.
func (b broker) steps(source, target string, size int) {
	b.t.Helper()
	t := b.t.(*testing.T)
	id := texts(t, b.pool, `select r.id::text from leat_core.begin_republish(leat_core.plan_republish($1, $2, null, null, null, null, null, null, null, 0, 'test'), 'test') r`, source, target)[0]
	for finished := "false"; finished != "true"; {
		finished = texts(t, b.pool, `select (r.r).finished::text from leat.republishes o cross join lateral leat_core.republish(o, 'test', $2, 0) r where o.id = $1::bigint`, id, size)[0]
	}
}

// The payload of a copy has left the log. The republish skips the copy and counts it.
func TestRepublishOfWhatHasLeftTheLog(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("a", spec.Standard, commands.PolicyPatch{})
	b.declare("b", spec.Standard, commands.PolicyPatch{})
	b.stream("to", commands.PolicyPatch{})
	_, _, err := b.DeclareLink(ctx, "test", spec.LinkSpec{Source: "a", Target: "b"})
	require.NoError(t, err)
	ids := b.publish("a", inTurns(3, 1)...)
	exec(t, b.pool, `alter table leat.events disable trigger all`)
	exec(t, b.pool, `delete from leat.events where position = $1`, ids[1])
	r := b.republish(whole("b", "to"))
	require.EqualValues(t, 2, r.Messages)
	require.EqualValues(t, 1, r.Gone)
	require.Equal(t, []string{"0", "2"}, b.contents())

	// A range that has left the log completely is refused.
	exec(t, b.pool, `delete from leat.events where position <= $1`, ids[2])
	exec(t, b.pool, `insert into leat.log_begin (first_position, event) values ($1::bigint + 1, $1)`, ids[2])
	r = b.republish(whole("b", "to"))
	require.EqualValues(t, 3, r.Gone)
	require.EqualValues(t, ids[2]+1, r.From)
	req := whole("b", "to")
	req.From = domain.Position(ids[2])
	_, err = b.Republish(ctx, req)
	require.Equal(t, domain.EventsGone, refusal(t, err).Code)
	require.EqualValues(t, ids[2]+1, refusal(t, err).First)
	_, err = b.Republish(ctx, commands.RepublishRequest{Source: "to", Target: "a", FromOffset: new(domain.Offset(0)), DryRun: true})
	require.NoError(t, err)
	b.publishTexts("to", "", "later")
	exec(t, b.pool, `delete from leat.events where stream_offset = 0`)
	_, err = b.Republish(ctx, commands.RepublishRequest{Source: "to", Target: "a", FromOffset: new(domain.Offset(0)), DryRun: true})
	require.Equal(t, domain.EventsGone, refusal(t, err).Code)
}

// SQL and Go select the same keys by a pattern.
func TestRepublishPatterns(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	b := setup(t)
	words := []string{"", "a", "b", "*", "#", `\`, "(", "[x]", "ä", "a\nb"}
	draw := func() string {
		var list []string
		for range random.IntN(5) {
			list = append(list, words[random.IntN(len(words))])
		}
		return strings.Join(list, ".")
	}
	var patterns, keys []string
	for range 2000 {
		patterns, keys = append(patterns, draw()), append(keys, draw())
	}
	rows, err := b.pool.Query(ctx, `select coalesce('.' || nullif(k, ''), '') ~ leat_core.pattern_regex(p) from unnest($1::text[], $2::text[]) with ordinality u (p, k, n) order by n`,
		patterns, keys)
	require.NoError(t, err)
	defer rows.Close()
	for i := 0; rows.Next(); i++ {
		var got bool
		require.NoError(t, rows.Scan(&got))
		pattern, err := eventstore.ParsePattern(patterns[i])
		require.NoError(t, err)
		require.Equal(t, pattern.Match(keys[i]), got, "%q and %q", patterns[i], keys[i])
	}
	require.NoError(t, rows.Err())
	require.Equal(t, []string{"true"}, texts(t, b.pool, `select (leat_core.pattern_regex(repeat('#.', 126) || 'b') = leat_core.pattern_regex('#.b'))::text`))
}

// A transaction has published and is still open. The republish of a queue waits for it and
// names the session, so that no message is silently missing. If the range cannot get more
// messages, the republish does not wait.
func TestRepublishWaitsForOpenTransactions(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declareAny("from", spec.Standard)
	b.declareAny("to", spec.Standard)
	b.stream("stream", commands.PolicyPatch{})
	open, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	var pid int
	require.NoError(t, open.QueryRow(ctx, `select pg_backend_pid() from leat.publish('from', '1')`).Scan(&pid))
	b.publishTexts("from", "", "2")
	b.publishTexts("stream", "", "3")

	short := whole("from", "to")
	short.Wait = 100 * time.Millisecond
	for _, short.DryRun = range []bool{true, false} {
		_, err = b.Republish(ctx, short)
		require.ErrorIs(t, err, &domain.Error{Code: domain.Busy})
		require.ErrorContains(t, err, fmt.Sprintf("process %d ", pid))
	}
	short.Until = time.Now().Add(-time.Hour)
	require.Zero(t, b.republish(short).Messages)
	short = whole("stream", "to")
	short.Wait = 100 * time.Millisecond
	require.EqualValues(t, 1, b.republish(short).Messages)

	ended := make(chan error, 1)
	go func() { ended <- open.Commit(ctx) }()
	require.EqualValues(t, 2, b.republish(whole("from", "to")).Messages)
	require.NoError(t, <-ended)
	b.verify()
}

func TestRepublishAcceptsItsEmptyRange(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "key", "before")
	var unused domain.Position
	require.NoError(t, b.pool.QueryRow(ctx, `select nextval('leat.position_seq')`).Scan(&unused))
	plan, err := b.Republish(ctx, commands.RepublishRequest{Source: "q", Target: "q", From: unused + 1, DryRun: true})
	require.NoError(t, err)
	require.Equal(t, unused, plan.To)

	b.publishTexts("q", "key", "after")
	done, err := b.Republish(ctx, commands.RepublishRequest{Source: "q", Target: "q", From: plan.From, To: plan.To})
	require.NoError(t, err)
	require.True(t, done.Finished)
	require.Zero(t, done.Messages)
}
