package strict_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/strict"
	"leat/eventstore/domain"
	"leat/migrations/fuzztest"
)

func faultsOf(t *testing.T, err error) (list []string) {
	t.Helper()
	e, ok := errors.AsType[*domain.Error](err)
	require.True(t, ok, "%v", err)
	all := e.Errors
	if all == nil {
		all = []domain.Error{*e}
	}
	for _, fault := range all {
		list = append(list, fmt.Sprintf("%d %s: %s", fault.Line, fault.Field, fault.Message))
	}
	return list
}

// All errors are reported at once, each with its line and the key that was probably meant.
func TestYAMLFaults(t *testing.T) {
	t.Parallel()
	_, err := strict.DecodeYAML[api.Configuration]([]byte(`
channels:
  orders:
    mode: fifo
    policy:
      retenion: {age: 1h}
      lease: soon
      maxDeliveries: [3]
  2024.orders: {polcy: {}}
  orders:
    mode: standard
links:
  - source: a
    targt: b
    match: {pattern: true}
  - nothing
chanels: {}
`))
	require.Equal(t, []string{
		"6 channels.orders.policy.retenion: is not a field here; did you mean retention?",
		"7 channels.orders.policy.lease: must be a duration such as 250ms, 5s or 1h30m, not \"soon\"",
		"8 channels.orders.policy.maxDeliveries: must be a number, not an array",
		"9 channels.2024.orders.polcy: is not a field here; did you mean policy?",
		"10 channels.orders: is given twice",
		"14 links.targt: is not a field here; did you mean target?",
		"15 links.match.pattern: must be a string, not a boolean",
		"16 links: must be an object, not a string",
		"17 chanels: is not a field here; did you mean channels?",
	}, faultsOf(t, err))
}

func TestYAML(t *testing.T) {
	t.Parallel()
	got, err := strict.DecodeYAML[outer]([]byte(`
# Comments and anchors are fine.
inner: &inner {name: n, list: [1, 2]}
text: 2013-01-01
number: 7
float: 1.50
flag: true
raw: {a: [1, 0x10, null, yes], "é": "\u263A"}
raws: [*inner, {<<: *inner, name: m}]
wait: 1m30s
bytes:
`))
	require.NoError(t, err)
	require.Equal(t, "2013-01-01", got.Text)
	require.JSONEq(t, `{"a":[1,"0x10",null,"yes"],"é":"☺"}`, string(got.Raw))
	require.JSONEq(t, `{"name":"m","list":[1,2]}`, string(got.Raws[1]))
	require.Equal(t, inner{"n", []int{1, 2}}, got.Inner)
}

// A short file whose aliases expand to a huge one is refused soon.
func TestYAMLBombs(t *testing.T) {
	t.Parallel()
	laughs := "raw: &a0 [1,1,1,1,1,1,1,1,1]\nraws:\n"
	merges := "raw: &a0 {k: 1}\nraws:\n"
	for i := range 12 {
		laughs += fmt.Sprintf("- &a%d [%s]\n", i+1, strings.TrimSuffix(strings.Repeat(fmt.Sprintf("*a%d,", i), 9), ","))
		merges += fmt.Sprintf("- &a%d {<<: [%s]}\n", i+1, strings.TrimSuffix(strings.Repeat(fmt.Sprintf("*a%d,", i), 9), ","))
	}
	for _, text := range []string{laughs, merges, "raw: &a [*a]", "raw: &a {<<: *a}", "raw: &a {<<: [*a, *a]}", "raw: " + strings.Repeat("[", 5000) + strings.Repeat("]", 5000)} {
		_, err := strict.DecodeYAML[outer]([]byte(text))
		require.Error(t, err)
		require.LessOrEqual(t, len(err.Error()), 200)
	}
}

// The configuration parser terminates, and returns a value or an error with a line number.
func FuzzYAML(f *testing.F) {
	for _, seed := range []string{
		"channels:\n  orders: &o\n    mode: fifo\n    policy: {lease: 30s, retry: {jitter: 0.1}}\n  copies: {<<: *o, mode: standard}\n",
		"links:\n- {source: a, target: b, match: {type: headers, headers: {x: 1, y: null}}}\nusers: {ann: {role: admin}}\n",
		"channels:\n- &a {name: a, mode: FIFO, policy: {limit: {bytes: 1MB}, paused: no, producers: a}}\n- {<<: *a, name: 7}\nlinks:\n",
		`{"relays":{"r":{"topic":"t","channel":"c","every":"1s"}}}`,
		"channels:\n  a: {polcy: 1}\n  b: [\n",
		"%YAML 1.2\n--- !!map\n? channels\n: !!null\n...\n",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, data []byte) {
		v, err := strict.DecodeYAML[api.Configuration](data)
		if err != nil {
			if _, ok := errors.AsType[*domain.Error](err); !ok {
				t.Fatalf("not a refusal: %v", err)
			}
			return
		}
		text, err := api.Marshal(v)
		if err != nil {
			t.Fatalf("%q: %v", data, err)
		}
		if _, err := strict.DecodeYAML[api.Configuration](text); err != nil {
			t.Fatalf("%q was read, and %s was not: %v", data, text, err)
		}
	}))
}
