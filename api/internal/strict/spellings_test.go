package strict_test

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/strict"
)

func TestFileSpellings(t *testing.T) {
	t.Parallel()
	got, err := strict.DecodeYAML[api.Configuration]([]byte("\ufeff" + `
channels:
  - name: 2024
    mode: FIFO
    policy:
      {maxDeliveries: 010, maxPriority: 3.0, messageTtl: 7d, deleteAfter: 0, audited: yes, paused: no, producers: "shop, billing",
       retry: {jitter: .5}, limit: {bytes: 10MB, overflow: drop-oldest}}
links:
  - {source: a, target: b, match: {type: Exact, pattern: 1.10}}
schedules:
  # nightly: {}
mirrors: null
users:
  paused: {role: Admin, claims: "groups=cn=a,ou=b"}
  off: {permissions: [{channels: a, rights: "Read, publish"}]}
`))
	require.NoError(t, err)
	text, err := api.Marshal(got)
	require.NoError(t, err)
	require.JSONEq(t, `{
		"channels": {"2024": {"mode": "fifo", "policy": {
			"maxDeliveries": 10, "maxPriority": 3, "messageTtl": "168h0m0s", "deleteAfter": "0s", "audited": true, "paused": "", "producers": ["shop", "billing"],
			"retry": {"jitter": 0.5}, "limit": {"bytes": 10000000, "overflow": "dropOldest"}}}},
		"links": [{"source": "a", "target": "b", "match": {"type": "exact", "pattern": "1.10"}}],
		"schedules": {},
		"users": {
			"paused": {"role": "admin", "claims": ["groups=cn=a,ou=b"]},
			"off": {"permissions": [{"channels": "a", "rights": ["read", "publish"]}]}}}`, string(text))
}

func TestFaultsOfNamedLists(t *testing.T) {
	t.Parallel()
	_, err := strict.DecodeYAML[api.Configuration]([]byte("channels:\n- name: a\n- name: a\n- mode: fifo\n- {name: b, mod: 1}\n- {name: c, policy: {lease: 30}}\n"))
	require.Equal(t, []string{
		`3 channels: has the name "a" twice`,
		"4 channels: has an item without a name",
		"5 channels.mod: is not a field here; did you mean mode?",
		`6 channels.policy.lease: must be a duration such as 250ms, 5s or 1h30m, not "30": the unit is missing`,
	}, faultsOf(t, err))
}

func TestInvisibleMistakesAreNamed(t *testing.T) {
	t.Parallel()
	for file, cause := range map[string]string{
		"channels:\n\ta: {}":                      "This is not YAML. Line 2 is indented with a tab",
		"links:\u00a0x\nusers: {}":                "Line 1 has a no-break space",
		"channels:\n\u00a0\u00a0a: {}":            "line 2 has a no-break space",
		"channels:\n  a:\n    mode:\u202ffifo":    "line 3 has a no-break space",
		"\u200bchannels: {}":                      "line 1 has a zero-width space",
		"```yaml\nchannels: {}\n```":              "This is not YAML. Line 1 is a Markdown fence",
		"Save this\n~~~\nchannels: {}\n~~~":       "Line 2 is a Markdown fence",
		"{\n\t\"channels\": {}\n\t\"links\": []}": "a comma or a closing bracket is missing",
		"channels: {\"a\u00a0b\": {} {}}":         "a comma or a closing bracket is missing",
	} {
		_, err := strict.DecodeYAML[api.Configuration]([]byte(file))
		require.ErrorContains(t, err, cause)
	}
}

// Not parallel, because it counts allocations.
func TestLargeFilesAreRefusedWhileReading(t *testing.T) {
	long := strings.Repeat("x", 1<<20)
	for file, cause := range map[string]string{
		"links: [" + strings.Repeat("1,", 1<<20) + "]":                   "more than 300000 values",
		`{"links":[` + strings.Repeat("{},", 400_000) + "{}]}":           "more than 50000 items",
		"a: &a " + long + "\nb: [" + strings.Repeat("*a,", 999) + "]":    "16 MiB",
		"a: &a " + long + "\nb: {" + strings.Repeat("*a : 1,", 99) + "}": "16 MiB",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := strict.DecodeYAML[api.Configuration]([]byte(file))
		runtime.ReadMemStats(&after)
		require.ErrorContains(t, err, cause)
		require.Less(t, (after.TotalAlloc-before.TotalAlloc)>>20, uint64(200), "MiB for %.20s", file)
	}
}

// BenchmarkMessages compares checking each message while reading with decoding the batch at once.
func BenchmarkMessages(b *testing.B) {
	for _, n := range []int{1, 100} {
		data := []byte(`{"messages":[` + strings.Repeat(`,{"routingKey":"order.paid","payload":{"order":1,"amount":12.5}}`, n)[1:] + `]}`)
		b.Run(fmt.Sprint("whole/", n), func(b *testing.B) {
			for b.Loop() {
				_ = strict.DecodeMessage(data, &api.PublishRequest{})
			}
		})
		b.Run(fmt.Sprint("each/", n), func(b *testing.B) {
			for b.Loop() {
				_ = strict.DecodeMessages(data, new(map[string]*int64), func(*api.Message) error { return nil })
			}
		})
	}
}
