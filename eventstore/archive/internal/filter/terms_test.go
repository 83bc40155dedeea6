package filter

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/eventstore"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

func meets(e *wire.Event, q Query) bool {
	terms := new(Extractor).Append(nil, e)
	return !slices.ContainsFunc(q, func(c Clause) bool {
		return !slices.ContainsFunc(c.Terms, func(t Term) bool { return slices.Contains(terms, t) })
	})
}

func withHeaders(headers string) *wire.Event {
	return &wire.Event{Headers: json.RawMessage(headers)}
}

// Each group has the forms of one value.
var forms = [][]string{
	{`1000`, `1000.00`, `1e3`, `10E+2`, `0.1e4`, `"1000"`, `"1000.0"`},
	{`-1.5`, `-1.50`, `-15e-1`, `"-1.5"`},
	{`0`, `-0`, `0.000`, `0e9`, `"0"`},
	{`1e40`, `10000000000000000000000000000000000000000`, `100e38`},
	{`true`, `"true"`},
	{`"é\n"`, `"\u00e9\u000a"`},
	{`""`},
	{`null`},
}

func jsonValue(depth int) *rapid.Generator[string] {
	return rapid.Custom(func(t *rapid.T) string {
		kind := rapid.IntRange(0, min(2, 2*depth)).Draw(t, "kind")
		if kind == 0 {
			return rapid.SampledFrom(slices.Concat(forms...)).Draw(t, "scalar")
		}
		values := rapid.SliceOfN(jsonValue(depth-1), 0, 3).Draw(t, "values")
		if kind == 1 {
			return "[" + strings.Join(values, ", ") + "]"
		}
		for i := range values {
			values[i] = rapid.SampledFrom([]string{`"a": `, `"b": `}).Draw(t, "name") + values[i]
		}
		return "{" + strings.Join(values, ", ") + "}"
	})
}

func TestHeadersMissNothingThatAnErasureMatches(t *testing.T) {
	t.Parallel()
	matches := 0
	rapid.Check(t, func(t *rapid.T) {
		values := rapid.SliceOfN(jsonValue(2), 12, 12).Draw(t, "values")
		for _, has := range values {
			for _, wanted := range values {
				e, selector := withHeaders(`{"h": `+has+`}`), json.RawMessage(`{"h": `+wanted+`}`)
				if erasure.ParseHeaders(selector).Match(e.Headers) {
					matches++
					require.True(t, meets(e, Headers(selector)), "%s in %s", wanted, has)
				}
			}
		}
	})
	require.Greater(t, matches, 1000)
}

func TestFormsOfAValue(t *testing.T) {
	t.Parallel()
	for i, group := range forms {
		for j, other := range forms[:len(forms)-1] { // null has no term
			for _, has := range group {
				for _, wanted := range other {
					require.Equal(t, i == j, meets(withHeaders(`{"h": [{"x": `+has+`}]}`), Headers(json.RawMessage(`{"h": `+wanted+`}`))), "%s and %s", has, wanted)
				}
			}
		}
	}
}

func TestQueries(t *testing.T) {
	t.Parallel()
	e := withHeaders(`{"id": 1.50, "json": "[7]", "tags": ["a", {"b": 2}], "none": {}}`)
	e.Channel, e.Actor, e.Data = "orders", "ada/web-1", json.RawMessage(`{"dedupId": "d\"1"}`)
	for i, q := range []Query{
		HeaderText("1.50"), HeaderText("a"), HeaderText(`["a", {"b": 2}]`), HeaderText(`{"b": 2}`), HeaderText("[7]"), HeaderText("{}"),
		DedupID(`d"1`), DedupID(""), Value(`d"1`), Value("1.5"), Channels("x", "orders"), Either(DedupID("x"), Actor("ada")), Either(nil, DedupID("x")),
	} {
		require.True(t, meets(e, q), i)
	}
	for i, q := range []Query{
		HeaderText("tags"), HeaderText("b"), HeaderText(`["a", "c"]`), DedupID("d"), Value("1"), Channels(), Actor("bob"), Actor("*/web-2"),
		slices.Concat(Channels("orders"), Actor("bob")), Either(DedupID("x"), Actor("ada/x")),
	} {
		require.False(t, meets(e, q), i)
	}
}

func TestActorMissesNothing(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		actor := rapid.StringMatching(`[ab/*]{0,6}`).Draw(t, "actor")
		for _, name := range rapid.SliceOfN(rapid.StringMatching(`[ab/*]{1,4}`), 50, 50).Draw(t, "names") {
			require.True(t, !eventstore.IsActor(actor, name) || meets(&wire.Event{Actor: actor}, Actor(name)), name)
		}
	})
}
