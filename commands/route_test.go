package commands_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/commands"
	"leat/commands/internal/routing"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// exchange makes an exchange.
func (b broker) exchange(name, kind string) commands.Channel {
	b.t.Helper()
	c, created, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: name, Kind: spec.Exchange, Type: kind})
	require.NoError(b.t, err)
	require.True(b.t, created)
	return c
}

// link makes a link.
func (b broker) link(source, target string, match spec.Match) commands.Link {
	b.t.Helper()
	l, created, err := b.DeclareLink(ctx, "test", spec.LinkSpec{Source: source, Target: target, Match: match})
	require.NoError(b.t, err)
	require.True(b.t, created)
	return l
}

func topic(pattern string) spec.Match {
	return spec.Match{Type: spec.MatchTopic, Pattern: &pattern}
}

// letter is a message for leat_core.routes_of.
type letter struct{ channel, key, headers string }

// copied is a queue that gets a copy, with the routing key of the copy.
type copied struct{ target, key string }

// routes returns where SQL routes the given messages, under the database settings of a publish. It checks that routing
// in Go agrees.
func (b broker) routes(letters ...letter) [][]copied {
	b.t.Helper()
	got := make([][]copied, len(letters))
	require.NoError(b.t, pgx.BeginFunc(ctx, b.pool, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `set local enable_seqscan = off; set local enable_bitmapscan = off; set local jit = off;
			set local plan_cache_mode = force_generic_plan; set local search_path = ''`)
		require.NoError(b.t, err)
		var channels, keys []string
		var headers []*string
		for i, l := range letters {
			channels, keys, headers = append(channels, l.channel), append(keys, l.key), append(headers, nil)
			if l.headers != "" {
				headers[i] = &letters[i].headers
			}
		}
		rows, err := tx.Query(ctx, `
			select r.n, c.name, r.routing_key
			from leat_core.routes_of(
				array(select c.id from unnest($1::text[]) with ordinality u (name, n) join leat.channels c on c.name = u.name order by u.n),
				$2, $3::text[]::jsonb[]) r
			join leat.channels c on c.id = r.target_id
			order by r.n, c.name`, channels, keys, headers)
		require.NoError(b.t, err)
		var n int
		var c copied
		_, err = pgx.ForEachRow(rows, []any{&n, &c.target, &c.key}, func() error {
			got[n-1] = append(got[n-1], c)
			return nil
		})
		return err
	}))
	for i, l := range letters {
		require.ElementsMatch(b.t, got[i], b.compiledRoutes(l), "SQL and Go route %+v differently", l)
	}
	return got
}

// compiledRoutes returns where a broker's in-memory routing table sends a message.
func (b broker) compiledRoutes(l letter) (got []copied) {
	b.t.Helper()
	var source domain.ChannelID
	require.NoError(b.t, b.pool.QueryRow(ctx, `select max(id) from leat.channels where name = $1`, l.channel).Scan(&source))
	table, err := routing.Load(ctx, b.pool, source)
	require.NoError(b.t, err)
	if table == nil {
		return nil
	}
	router := routing.Router{Table: table}
	for _, to := range router.Route(l.key, []byte(l.headers)) {
		got = append(got, copied{texts(b.t, b.pool, `select name from leat.channels where id = $1`, to.Target)[0], to.Key})
	}
	return got
}

// reaches reports whether a message with this key is routed from channel to target.
func (b broker) reaches(channel, key, target string) bool {
	b.t.Helper()
	return slices.ContainsFunc(b.routes(letter{channel, key, ""})[0], func(c copied) bool { return c.target == target })
}

// matches is a simple matcher that tries all ways to match a pattern.
func matches(pattern, key []string) bool {
	switch {
	case len(pattern) == 0:
		return len(key) == 0
	case pattern[0] == "#":
		return matches(pattern[1:], key) || (len(key) > 0 && matches(pattern, key[1:]))
	default:
		return len(key) > 0 && (pattern[0] == "*" || pattern[0] == key[0]) && matches(pattern[1:], key[1:])
	}
}

func words(text string) []string {
	if text == "" {
		return nil
	}
	return strings.Split(text, ".")
}

func TestTopicRouting(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("e", spec.Topic)
	for i, c := range []struct {
		pattern, key string
		want         bool
	}{
		{"#", "", true},
		{"#", "a.b", true},
		{"", "", true},
		{"", "a", false},
		{"", ".", false},
		{"*", "", false},
		{"*", "a", true},
		{"*", "a.b", false},
		{"a.#", "a", true},
		{"a.#", "a.b.c", true},
		{"a.#", "ab", false},
		{"a.#.b", "a.b", true},
		{"a.#.b", "ab", false},
		{"a.#.b", "a.x.y.b", true},
		{"a.#.b", "a.b.b", true},
		{"a.*", "a.b.c", false},
		{"a.*", "a.", true},
		{"a.*", "a", false},
		{"a.*.c", "a.b.x.c", false},
		{"a.*.c", "a.b.c", true},
		{"a.*.c.#", "a.b.c", true},
		{"#.#", "a", true},
		{"#.#", "", true},
		{"*.#.*", "a", false},
		{"*.#.*", "a.b", true},
		{"*.#.*", ".", true},
		{"a..b", "a..b", true},
		{"a..b", "a.b", false},
		{".", ".", true},
		{".", "", false},
		{"a.", "a.", true},
		{"a.", "a", false},
		{"a+.b", "a+.b", true},
		{"a+.b", "aa.b", false},
		{"a%._", "a%._", true},
		{"a%._", "ab.c", false},
		{`[a-z]\.(x|y)$`, `[a-z]\.(x|y)$`, true},
		{`[a-z]\.(x|y)$`, "a.x", false},
		{"a#.b*", "a#.b*", true},
		{"a#.b*", "ax.bx", false},
		{"*", "#", true},
		{"a", "*", false},
		{"a", "#", false},
		{"ключ.*", "ключ.🔑", true},
		{"\u00e9", "e\u0301", false}, // precomposed and decomposed Unicode do not match
		{"A.b", "a.b", false},
		{strings.Repeat("x", 255), strings.Repeat("x", 255), true},
		{strings.Repeat("*.", 127) + "*", strings.Repeat(".", 127), true},
	} {
		target := fmt.Sprint("q", i)
		b.declare(target, spec.Standard, commands.PolicyPatch{})
		b.link("e", target, topic(c.pattern))
		require.Equal(t, c.want, b.reaches("e", c.key, target), "%q %q", c.pattern, c.key)
		require.Equal(t, c.want, matches(words(c.pattern), words(c.key)), "naive: %q %q", c.pattern, c.key)
	}
}

// If several patterns lead to a queue, it gets one copy.
func TestOneCopyForSeveralMatches(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("e", spec.Topic)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	for _, pattern := range []string{"#", "a.#", "a.b", "*.b", "a.*"} {
		b.link("e", "q", topic(pattern))
	}
	require.Equal(t, [][]copied{{{"q", "a.b"}}}, b.routes(letter{"e", "a.b", ""}))
}

// A pattern with many # and a long key is matched quickly, because each position is
// examined only once.
func TestTopicWithManyHashes(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("e", spec.Topic)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("r", spec.Standard, commands.PolicyPatch{})
	b.link("e", "q", topic("#.#.#.#.#.x"))
	b.link("e", "r", topic(strings.Repeat("#.a.", 60)+"#"))
	start := time.Now()
	require.Nil(t, b.routes(letter{"e", strings.Repeat("b.", 59) + "b", ""})[0])
	require.Equal(t, []copied{{"q", strings.Repeat("a.", 59) + "x"}}, b.routes(letter{"e", strings.Repeat("a.", 59) + "x", ""})[0])
	require.Equal(t, "r", b.routes(letter{"e", strings.Repeat("a.", 127) + "a", ""})[0][0].target)
	require.Less(t, time.Since(start), timeout, "backtracking would take years")
}

// Patterns of one exchange do not affect another.
func TestEmptyKeyStaysInItsExchange(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for i, name := range []string{"first", "second"} {
		b.exchange(name, spec.Topic)
		for j, pattern := range []string{"", "*", "#", ".", "a..b", "a."} {
			target := fmt.Sprint(name, j)
			b.declare(target, spec.Standard, commands.PolicyPatch{})
			if i == 1 || pattern != "" {
				b.link(name, target, topic(pattern))
			}
		}
	}
	targets := func(exchange, key string) (list []string) {
		for _, c := range b.routes(letter{exchange, key, ""})[0] {
			list = append(list, c.target)
		}
		return list
	}
	require.Equal(t, []string{"first2"}, targets("first", ""))
	require.Equal(t, []string{"second0", "second2"}, targets("second", ""))
	require.Equal(t, []string{"first2", "first3"}, targets("first", "."))
	require.Equal(t, []string{"second2", "second4"}, targets("second", "a..b"))
	require.Equal(t, []string{"second2", "second5"}, targets("second", "a."))

	long := strings.Repeat("é", 127) + "x"
	b.declare("long", spec.Standard, commands.PolicyPatch{})
	b.link("first", "long", topic(long))
	require.Contains(t, targets("first", long), "long")
	_, _, err := b.DeclareLink(ctx, "", spec.LinkSpec{Source: "first", Target: "long", Match: topic(long + "x")})
	require.Equal(t, "match.pattern", refusal(t, err).Field)
}

func TestRoutesByHeaders(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("e", spec.Headers)
	for i, c := range []struct {
		mode, wanted, have string
		want               bool
	}{
		{"all", `{"a":1,"b":"x"}`, `{"a":1,"b":"x","c":null}`, true},
		{"all", `{"a":1,"b":"x"}`, `{"a":1}`, false},
		{"any", `{"a":1,"b":"x"}`, `{"a":1}`, true},
		{"any", `{"a":1,"b":"x"}`, `{"a":"1","B":"x"}`, false},
		{"any", `{"a":1,"b":"x"}`, ``, false},
		{"all", `{"a":1}`, `{"a":1.0}`, true},
		{"all", `{"a":1}`, `{"a":"1"}`, false},
		{"all", `{"a":true}`, `{"a":"true"}`, false},
		{"all", `{"a":true}`, `{"a":true}`, true},
		{"all", `{"a":false}`, `{}`, false},
		{"all", `{"a":null}`, `{"a":null}`, true},
		{"all", `{"a":null,"b":1}`, `{"a":"x","b":1}`, true},
		{"all", `{"a":null,"b":1}`, `{"b":1}`, false},
		{"any", `{"a":null}`, `{"a":0}`, true},
		{"any", `{"a":null}`, `{}`, false},
		{"all", `{}`, `{"a":1}`, true},
		{"all", `{}`, ``, true},
		{"any", `{}`, `{"a":1}`, false},
		{"all", `{"a":{"b":1}}`, `{"a":{"b":1,"c":2}}`, true},
		{"any", `{"a":{"b":1}}`, `{"a":{"b":2}}`, false},
	} {
		target := fmt.Sprint("q", i)
		b.declare(target, spec.Standard, commands.PolicyPatch{})
		b.link("e", target, spec.Match{Headers: json.RawMessage(c.wanted), Mode: c.mode})
		got := b.routes(letter{"e", "k", c.have})[0]
		require.Equal(t, c.want, slices.Contains(got, copied{target, "k"}), "%s %s %s", c.mode, c.wanted, c.have)
	}
}

// A link of type unmatched gets the messages that match no other link of its own exchange, even if a different exchange
// routes them somewhere.
func TestUnmatched(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, q := range []string{"q", "lost", "any"} {
		b.declare(q, spec.Standard, commands.PolicyPatch{})
	}
	b.exchange("in", spec.Fanout)
	b.exchange("e", spec.Direct)
	b.exchange("rest", spec.Topic)
	b.link("in", "any", spec.Match{})
	b.link("in", "e", spec.Match{})
	rest := b.link("e", "rest", spec.Match{Type: spec.MatchUnmatched})
	b.link("rest", "lost", topic("#"))
	require.Equal(t, []copied{{"any", "a"}, {"lost", "a"}}, b.routes(letter{"in", "a", ""})[0])
	b.link("e", "q", spec.Match{Pattern: new("a")})
	require.Equal(t, [][]copied{{{"any", "a"}, {"q", "a"}}, {{"lost", "b"}}, {{"q", "b"}}, {{"lost", "b"}}}, b.routes(
		letter{"in", "a", ""}, letter{"e", "b", ""}, letter{"e", "b", `{"amqp-keys":["c","a"]}`}, letter{"e", "b", `{"amqp-keys":["c",1]}`}))
	_, err := b.AlterLink(ctx, "", rest.ID, commands.LinkPatch{Enabled: new(false)})
	require.NoError(t, err)
	require.Nil(t, b.routes(letter{"e", "b", ""})[0])
}

// The first route wins: the one with the fewest links, and then the link that was made
// first.
func TestRoutesRewrite(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, q := range []string{"a", "b", "c"} {
		b.declare(q, spec.Standard, commands.PolicyPatch{})
	}
	b.exchange("x", spec.Fanout)
	b.exchange("y", spec.Direct)
	declare := func(source, target, rewrite string, match spec.Match) commands.Link {
		l, _, err := b.DeclareLink(ctx, "", spec.LinkSpec{Source: source, Target: target, Match: match, RewriteKey: &rewrite})
		require.NoError(t, err)
		return l
	}
	k := "k"
	declare("x", "y", "far", spec.Match{})
	declare("y", "c", "too far", spec.Match{Pattern: new("far")})
	first := declare("a", "c", "first", spec.Match{Type: spec.MatchExact, Pattern: &k})
	declare("a", "c", "second", topic("#"))
	declare("a", "b", "", spec.Match{})
	declare("b", "x", "on", spec.Match{Type: spec.MatchExact, Pattern: new("")})

	require.Equal(t, []copied{{"b", ""}, {"c", "first"}}, b.routes(letter{"a", "k", ""})[0])
	require.Equal(t, []copied{{"b", ""}, {"c", "second"}}, b.routes(letter{"a", "other", ""})[0])
	require.Equal(t, []copied{{"c", "too far"}}, b.routes(letter{"x", "k", ""})[0])
	disabled := false
	_, err := b.AlterLink(ctx, "", first.ID, commands.LinkPatch{Enabled: &disabled})
	require.NoError(t, err)
	require.Equal(t, [][]copied{{{"b", ""}, {"c", "second"}}, {{"c", "too far"}}, nil},
		b.routes(letter{"a", "k", ""}, letter{"x", "", ""}, letter{"c", "k", ""}))
}

// naive is a reference implementation of routing that follows links one by one. leat_core.routes_of must give the same
// result.
func naive(kinds map[string]string, links []commands.Link, l letter) []copied {
	slices.SortFunc(links, func(a, b commands.Link) int { return int(a.ID - b.ID) })
	seen := map[string]bool{}
	front := []copied{{l.channel, l.key}}
	found := []copied{}
	rewritten := map[string]bool{} // channels that the message reaches with a replaced key
	for len(front) > 0 {
		var next []copied
		for _, link := range links {
			for _, at := range front {
				if link.Source != at.target || seen[link.Target] || !takes(links, link, at, l.headers, rewritten[at.target]) {
					continue
				}
				seen[link.Target] = true
				rewritten[link.Target] = rewritten[at.target] || link.RewriteKey != nil
				key := at.key
				if link.RewriteKey != nil {
					key = *link.RewriteKey
				}
				next = append(next, copied{link.Target, key})
			}
		}
		for _, c := range next {
			if kinds[c.target] == spec.Queue {
				found = append(found, c)
			}
		}
		front = next
	}
	slices.SortFunc(found, func(a, b copied) int { return strings.Compare(a.target, b.target) })
	return found
}

// takes reports whether a link matches a message that has reached the link's source channel.
func takes(links []commands.Link, link commands.Link, at copied, headers string, rewritten bool) bool {
	if link.Enabled && link.Match.Type == spec.MatchUnmatched {
		return !slices.ContainsFunc(links, func(l commands.Link) bool {
			return l.Source == link.Source && l.Match.Type != spec.MatchUnmatched && takes(links, l, at, headers, rewritten)
		})
	}
	have := map[string]any{}
	if headers != "" && json.Unmarshal([]byte(headers), &have) != nil {
		panic("no headers")
	}
	keys := []string{at.key}
	more, _ := have["amqp-keys"].([]any)
	for _, key := range more {
		if !rewritten {
			keys = append(keys, key.(string))
		}
	}
	return link.Enabled && slices.ContainsFunc(keys, func(key string) bool { return admits(link.Match, key, have) })
}

func admits(m spec.Match, key string, have map[string]any) bool {
	switch m.Type {
	case spec.MatchAll:
		return true
	case spec.MatchExact:
		return key == *m.Pattern
	case spec.MatchTopic:
		return matches(words(*m.Pattern), words(key))
	}
	wanted := map[string]any{}
	if json.Unmarshal(m.Headers, &wanted) != nil {
		panic("no headers")
	}
	hits := 0
	for name, value := range wanted {
		if got, ok := have[name]; ok && (value == nil || got == value) {
			hits++
		}
	}
	if m.Mode == spec.AnyHeader {
		return hits > 0
	}
	return hits == len(wanted)
}

// For any topology, leat_core.routes_of agrees with the simple matcher.
func TestRoutesMatchNaively_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	kinds := map[string]string{}
	var names []string
	for i := range 4 {
		b.declare(fmt.Sprint("q", i), spec.Standard, commands.PolicyPatch{})
		kinds[fmt.Sprint("q", i)] = spec.Queue
		names = append(names, fmt.Sprint("q", i))
	}
	for _, kind := range []string{spec.Direct, spec.Fanout, spec.Topic, spec.Headers} {
		b.exchange(kind, kind)
		kinds[kind] = spec.Exchange
		names = append(names, kind)
	}
	word := rapid.SampledFrom([]string{"", "a", "b", "*", "#", "a+", ".*", "%", "_", `\`, "é", "🔑", "A"})
	text := rapid.Custom(func(t *rapid.T) string {
		list := rapid.SliceOfN(word, 0, 6).Draw(t, "words")
		if rapid.IntRange(0, 19).Draw(t, "long") == 0 {
			list = slices.Repeat(append(list, "a"), 255)
		}
		s := strings.Join(list, ".")
		for len(s) > 255 {
			s = s[:strings.LastIndexByte(s, '.')]
		}
		return s
	})
	pairs := rapid.MapOfN(rapid.SampledFrom([]string{"a", "b", "c"}), rapid.SampledFrom([]any{1, "1", true, nil, "x"}), 0, 3)
	object := rapid.Custom(func(t *rapid.T) string {
		headers := pairs.Draw(t, "headers")
		if rapid.IntRange(0, 3).Draw(t, "keyed") == 0 {
			headers["amqp-keys"] = rapid.SliceOfN(text, 0, 3).Draw(t, "keys")
		}
		data, err := json.Marshal(headers)
		require.NoError(t, err)
		return string(data)
	})
	rapid.Check(t, func(rt *rapid.T) {
		_, err := b.pool.Exec(ctx, "delete from leat.links; update leat.channels set linked = false")
		require.NoError(rt, err) // the cleanup above removes links left by a failed case
		var links []commands.Link
		name := rapid.SampledFrom(names)
		for range rapid.IntRange(1, 12).Draw(rt, "links") {
			declared := spec.LinkSpec{
				Source:     name.Draw(rt, "source"),
				Target:     name.Draw(rt, "target"),
				RewriteKey: rapid.Ptr(text, true).Draw(rt, "rewrite"),
				Enabled:    new(rapid.IntRange(0, 4).Draw(rt, "enabled") > 0),
			}
			rule := rapid.SampledFrom([]string{spec.MatchAll, spec.MatchExact, spec.MatchTopic, spec.MatchHeaders}).Draw(rt, "rule")
			switch declared.Source {
			case spec.Direct:
				rule = spec.MatchExact
			case spec.Fanout:
				rule = spec.MatchAll
			case spec.Topic, spec.Headers:
				rule = declared.Source
			}
			if rapid.IntRange(0, 4).Draw(rt, "unmatched") == 0 {
				rule = spec.MatchUnmatched
			}
			declared.Match.Type = rule
			switch rule {
			case spec.MatchExact, spec.MatchTopic:
				declared.Match.Pattern = new(text.Draw(rt, "pattern"))
			case spec.MatchHeaders:
				wanted, err := json.Marshal(pairs.Draw(rt, "pairs"))
				require.NoError(rt, err)
				declared.Match.Headers = wanted
				declared.Match.Mode = rapid.SampledFrom([]string{"", spec.AllHeaders, spec.AnyHeader}).Draw(rt, "mode")
			}
			if link, created, err := b.DeclareLink(ctx, "", declared); err == nil && created {
				links = append(links, link)
			}
		}
		letters := make([]letter, rapid.IntRange(1, 8).Draw(rt, "letters"))
		for i := range letters {
			letters[i] = letter{name.Draw(rt, "channel"), text.Draw(rt, "key"), rapid.OneOf(rapid.Just(""), object).Draw(rt, "of")}
		}
		for i, got := range b.routes(letters...) {
			require.ElementsMatch(rt, naive(kinds, links, letters[i]), got, "%+v by %+v", letters[i], links)
		}
		for _, l := range links {
			require.NoError(rt, b.DeleteLink(ctx, "", l.ID))
		}
		var left int
		require.NoError(rt, b.pool.QueryRow(ctx, "select count(*) from leat.channels where linked").Scan(&left))
		require.Zero(rt, left)
	})
}
