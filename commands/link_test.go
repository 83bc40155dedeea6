package commands_test

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// refused declares a link that must be refused. The caller checks the fields of the error.
func (b broker) refused(code domain.Code, spec spec.LinkSpec) domain.Error {
	b.t.Helper()
	_, _, err := b.DeclareLink(ctx, "", spec)
	e := refusal(b.t, err)
	require.Equal(b.t, code, e.Code, e.Message)
	return *e
}

// linkEvents returns the events of links with their data, in order.
func (b broker) linkEvents() (list []map[string]any) {
	b.t.Helper()
	for _, text := range texts(b.t.(*testing.T), b.pool, `
		select (e.data || jsonb_build_object('kind', e.kind, 'channel', c.name, 'actor', e.actor))::text
		from leat.events e
		join leat.channels c on c.id = e.channel_id
		where e.kind::text like 'link.%'
		order by e.position`) {
		var event map[string]any
		require.NoError(b.t, json.Unmarshal([]byte(text), &event))
		list = append(list, event)
	}
	return list
}

func TestLinks(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("e", spec.Headers)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	declared := spec.LinkSpec{
		Source: "e", Target: "q", RewriteKey: new("r"),
		Match: spec.Match{Headers: json.RawMessage(`{"a": null, "n": 1}`)},
	}
	link, created, err := b.DeclareLink(ctx, "me", declared)
	require.NoError(t, err)
	require.True(t, created)
	require.Equal(t, spec.MatchHeaders, link.Match.Type)
	require.Equal(t, spec.AllHeaders, link.Match.Mode)
	require.JSONEq(t, `{"a":null,"n":1}`, string(link.Match.Headers))
	require.True(t, link.Enabled)
	again := func(spec spec.LinkSpec) (commands.Link, error) {
		l, created, err := b.DeclareLink(ctx, "me", spec)
		require.False(t, created)
		return l, err
	}
	same, err := again(declared)
	require.NoError(t, err)
	require.Equal(t, link, same)
	declared.RewriteKey = nil
	same, err = again(declared)
	require.NoError(t, err, "what is not given is not compared")
	require.Equal(t, link, same)
	declared.RewriteKey = new("s")
	_, err = again(declared)
	require.Equal(t, domain.LinkConflict, refusal(t, err).Code)
	require.Equal(t, "rewriteKey", refusal(t, err).Field)
	declared.RewriteKey, declared.Enabled = nil, new(false)
	_, err = again(declared)
	require.Equal(t, "enabled", refusal(t, err).Field)

	altered, err := b.AlterLink(ctx, "me", link.ID, commands.LinkPatch{Enabled: new(false), KeepKey: true})
	require.NoError(t, err)
	require.False(t, altered.Enabled)
	require.Nil(t, altered.RewriteKey)
	_, err = b.AlterLink(ctx, "me", link.ID, commands.LinkPatch{Enabled: new(false)})
	require.NoError(t, err, "nothing changes, and nothing is logged")
	_, err = b.AlterLink(ctx, "me", link.ID, commands.LinkPatch{RewriteKey: new("x"), KeepKey: true})
	require.Equal(t, "rewriteKey", refusal(t, err).Field)
	_, err = b.AlterLink(ctx, "me", link.ID, commands.LinkPatch{RewriteKey: new(strings.Repeat("x", 256))})
	require.Equal(t, domain.KeyTooLong, refusal(t, err).Code)
	require.NoError(t, b.DeleteLink(ctx, "me", link.ID))
	err = b.DeleteLink(ctx, "me", link.ID)
	require.Equal(t, domain.LinkNotFound, refusal(t, err).Code)
	_, err = b.AlterLink(ctx, "me", link.ID, commands.LinkPatch{})
	require.Equal(t, domain.LinkNotFound, refusal(t, err).Code)
	fresh, created, err := b.DeclareLink(ctx, "me", declared)
	require.NoError(t, err)
	require.True(t, created)
	require.Greater(t, fresh.ID, link.ID)

	b.exchange("wide", spec.Headers)
	text := make([]string, 500) // incompressible text
	for i := range text {
		text[i] = rand.Text()
	}
	wide := spec.Match{Headers: json.RawMessage(`{"a":"` + strings.Join(text, "") + `"}`)}
	b.link("wide", "q", wide)
	_, created, err = b.DeclareLink(ctx, "", spec.LinkSpec{Source: "wide", Target: "q", Match: wide})
	require.NoError(t, err)
	require.False(t, created)

	events := b.linkEvents()
	require.Len(t, events, 5)
	event := events[0]
	require.NotEmpty(t, event["declared_at"])
	require.NotZero(t, event["source_id"])
	require.NotZero(t, event["target_id"])
	for _, field := range []string{"declared_at", "source_id", "target_id"} {
		delete(event, field)
	}
	require.Equal(t, map[string]any{
		"kind": "link.declared", "channel": "e", "version": 1.0, "actor": "me", "id": float64(link.ID), "source": "e", "target": "q",
		"match": "headers", "headers": map[string]any{"a": nil, "n": 1.0}, "header_mode": "all", "rewrite_key": "r", "enabled": true,
	}, event)
	require.Equal(t, "link.altered", events[1]["kind"])
	require.Equal(t, false, events[1]["enabled"])
	require.NotContains(t, events[1], "rewrite_key")
	require.Equal(t, "link.deleted", events[2]["kind"])
	require.Equal(t, "q", events[2]["target"])
}

func TestLinksRefused(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("direct", spec.Direct)
	b.exchange("fanout", spec.Fanout)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("r", spec.Standard, commands.PolicyPatch{})
	headers := func(text, mode string) spec.Match {
		return spec.Match{Type: spec.MatchHeaders, Headers: json.RawMessage(text), Mode: mode}
	}
	for field, specs := range map[string][]spec.LinkSpec{
		"source": {{Source: "..", Target: "q"}},
		"match.type": {
			{Source: "direct", Target: "q", Match: topic("a")},
			{Source: "fanout", Target: "q", Match: topic("a")},
			{Source: "q", Target: "r", Match: spec.Match{Type: "regex"}},
		},
		"match.pattern": {
			{Source: "direct", Target: "q"},
			{Source: "fanout", Target: "q", Match: spec.Match{Pattern: new("a")}},
			{Source: "q", Target: "r", Match: spec.Match{Type: spec.MatchTopic}},
			{Source: "q", Target: "r", Match: spec.Match{Type: spec.MatchAll, Pattern: new("a")}},
			{Source: "q", Target: "r", Match: spec.Match{Pattern: new("a"), Headers: json.RawMessage(`{"a":1}`)}},
			{Source: "q", Target: "r", Match: topic("a\x00")},
			{Source: "direct", Target: "q", Match: spec.Match{Type: spec.MatchUnmatched, Pattern: new("a")}},
		},
		"match.headers": {
			{Source: "q", Target: "r", Match: spec.Match{Type: spec.MatchHeaders}},
			{Source: "q", Target: "r", Match: headers(`{"a":1,"a":2}`, "")},
			{Source: "q", Target: "r", Match: headers(`[1]`, "")},
			{Source: "q", Target: "r", Match: headers(`{`, "")},
			{Source: "q", Target: "r", Match: spec.Match{Type: spec.MatchAll, Headers: json.RawMessage(`{"a":1}`)}},
		},
		"match.mode": {
			{Source: "q", Target: "r", Match: headers(`{"a":1}`, "some")},
			{Source: "q", Target: "r", Match: spec.Match{Mode: spec.AnyHeader}},
		},
	} {
		for _, spec := range specs {
			require.Equal(t, field, b.refused(domain.InvalidField, spec).Field, "%+v", spec)
		}
	}
	b.refused(domain.KeyTooLong, spec.LinkSpec{Source: "q", Target: "r", RewriteKey: new(strings.Repeat("x", 256))})
	b.refused(domain.KeyTooLong, spec.LinkSpec{Source: "q", Target: "r", Match: topic(strings.Repeat("x", 256))})
	require.Equal(t, "source", b.refused(domain.ChannelNotFound, spec.LinkSpec{Source: "nope", Target: "q"}).Field)
	require.Equal(t, "target", b.refused(domain.ChannelNotFound, spec.LinkSpec{Source: "q", Target: "nope"}).Field)
	require.Empty(t, b.linkEvents())

	// The database checks what callers of SQL pass.
	for _, c := range []struct{ call, field string }{
		{`leat.declare_link('q', 'r', match => 'headers', headers => '[1]')`, "match.headers"},
		{`leat.declare_link('q', 'r', match => 'topic', pattern => repeat('x', 256))`, "match.pattern"},
		{`leat.declare_link('q', 'r', rewrite_key => repeat('x', 256))`, "rewriteKey"},
		{`leat.declare_link(null, 'r')`, "source"},
		{`leat.alter_link((select (d.link).id from leat.declare_link('q', 'r') d), '{}')`, ""},
		{`leat.alter_link(max(l.id), '{"enabled": null}') from leat.links l`, "patch"},
		{`leat.alter_link(max(l.id), '{"rewrite_key": 1}') from leat.links l`, "patch"},
		{`leat.alter_link(max(l.id), '{"target": "q"}') from leat.links l`, "patch"},
		{`leat.alter_link(max(l.id), null) from leat.links l`, "patch"},
		{`leat.delete_link(max(l.id)) from leat.links l`, ""},
	} {
		_, err := b.pool.Exec(ctx, "select "+c.call)
		if c.field == "" {
			require.NoError(t, err)
			continue
		}
		require.Equal(t, c.field, refusal(t, eventstore.FromPg(err)).Field, c.call)
	}
	require.Equal(t, "sql:leat", b.linkEvents()[0]["actor"])
}

// A link that makes a cycle is refused, with the path, even through a disabled link.
func TestLinkCyclesAreRefused(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, q := range []string{"a", "b", "c"} {
		b.declare(q, spec.Standard, commands.PolicyPatch{})
	}
	b.exchange("e", spec.Fanout)
	e := b.refused(domain.LinkCycle, spec.LinkSpec{Source: "a", Target: "a"})
	require.Equal(t, "target", e.Field)
	require.Contains(t, e.Message, "a -> a")
	b.link("a", "b", spec.Match{})
	require.Contains(t, b.refused(domain.LinkCycle, spec.LinkSpec{Source: "b", Target: "a"}).Message, "b -> a -> b")
	link, _, err := b.DeclareLink(ctx, "", spec.LinkSpec{Source: "b", Target: "e", Enabled: new(false)})
	require.NoError(t, err)
	b.link("e", "c", spec.Match{})
	spec := spec.LinkSpec{Source: "c", Target: "a", Match: topic("never")}
	require.Contains(t, b.refused(domain.LinkCycle, spec).Message, "c -> a -> b -> e -> c")
	require.NoError(t, b.DeleteLink(ctx, "", link.ID))
	_, _, err = b.DeclareLink(ctx, "", spec)
	require.NoError(t, err)
}

// A link is rejected if it would let unordered messages, such as those of a standard queue, reach a FIFO queue.
func TestLinksKeepOrder(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("s", spec.Standard, commands.PolicyPatch{})
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	b.declare("g", spec.FIFO, commands.PolicyPatch{})
	b.exchange("x", spec.Fanout)
	b.exchange("y", spec.Fanout)
	e := b.refused(domain.OrderLost, spec.LinkSpec{Source: "s", Target: "f"})
	require.Equal(t, "target", e.Field)
	require.Contains(t, e.Message, "s -> f")
	b.link("f", "g", spec.Match{})
	b.link("y", "f", spec.Match{})
	b.link("x", "y", spec.Match{})
	require.Contains(t, b.refused(domain.OrderLost, spec.LinkSpec{Source: "s", Target: "x", Enabled: new(false)}).Message,
		"s -> x -> y -> f")
	b.declare("t", spec.Standard, commands.PolicyPatch{})
	b.exchange("z", spec.Fanout)
	b.link("t", "z", spec.Match{})
	require.Contains(t, b.refused(domain.OrderLost, spec.LinkSpec{Source: "z", Target: "x"}).Message, "t -> z -> x -> y -> f")

	// Dead letters are unordered, so they must not be routed to a FIFO queue.
	to := func(name string) commands.PolicyPatch { return commands.PolicyPatch{DeadLetterTo: &name} }
	for target, way := range map[string]string{"f": "(dead letters) f", "x": "(dead letters) x -> y -> f", "g": "(dead letters) g"} {
		_, err := b.AlterChannel(ctx, "", "s", to(target))
		require.Equal(t, domain.OrderLost, refusal(t, err).Code)
		require.Equal(t, "deadLetterTo", refusal(t, err).Field)
		require.Contains(t, refusal(t, err).Message, way)
	}
	b.exchange("dead", spec.Fanout)
	b.declare("u", spec.FIFO, to("dead"))
	require.Contains(t, b.refused(domain.OrderLost, spec.LinkSpec{Source: "dead", Target: "y"}).Message,
		"u -> (dead letters) dead -> y -> f")
	b.link("dead", "s", spec.Match{})
}

// Two declarations at the same time would make a cycle together: one is refused.
func TestLinkRaces(t *testing.T) {
	t.Parallel()
	b := setup(t)
	const channels = 6
	name := func(i int) string { return fmt.Sprint("q", i%channels) }
	for i := range channels {
		b.declare(name(i), spec.Standard, commands.PolicyPatch{})
	}
	var (
		wait    sync.WaitGroup
		errs    = make([]error, channels)
		created = make([]bool, 20)
	)
	for i := range channels {
		wait.Go(func() {
			_, _, errs[i] = b.DeclareLink(ctx, "", spec.LinkSpec{Source: name(i), Target: name(i + 1)})
		})
	}
	wait.Wait()
	refusals := 0
	for _, err := range errs {
		if err != nil {
			refusals++
			require.Equal(t, domain.LinkCycle, refusal(t, err).Code)
		}
	}
	require.Equal(t, 1, refusals)

	b.exchange("e", spec.Topic)
	for i := range created {
		wait.Go(func() {
			var err error
			_, created[i], err = b.DeclareLink(ctx, "", spec.LinkSpec{Source: "e", Target: "q0", Match: topic("a.b")})
			if err != nil {
				t.Error(err)
			}
		})
	}
	wait.Wait()
	n := 0
	for _, c := range created {
		if c {
			n++
		}
	}
	require.Equal(t, 1, n, "of twenty at once one makes the link")
}

// If a transaction holds a change of links open, other changes get busy and do not wait for
// ever.
func TestLinkChangeHeldOpen_Long(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("r", spec.Standard, commands.PolicyPatch{})
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	var link int
	require.NoError(t, tx.QueryRow(ctx, `select (d.link).id from leat.declare_link('q', 'r') d`).Scan(&link))
	start := time.Now()
	b.refused(domain.Busy, spec.LinkSpec{Source: "r", Target: "q"})
	require.Less(t, time.Since(start), timeout)
	_, err = tx.Exec(ctx, `select leat.alter_link($1, '{"enabled": false}')`, link)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `select leat.delete_link($1)`, link)
	require.NoError(t, err)
	require.NoError(t, tx.Rollback(ctx))
	b.link("r", "q", spec.Match{})
}
