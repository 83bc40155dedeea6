package strict_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/strict"
)

const aLink = "links:\n- source: a\n  target: b\n  match:\n"

func TestBlankValuesThatWidenARule(t *testing.T) {
	t.Parallel()
	for _, c := range [][2]string{
		{aLink, "4 links.match"},
		{aLink + "    pattern: #.paid\n", "5 links.match.pattern"},
		{aLink + "    pattern:\n", "5 links.match.pattern"},
		{aLink + "    headers:\n", "5 links.match.headers"},
		{aLink + "    type: Topic\n    pattern: #\n", "6 links.match.pattern"},
		{aLink + "    type: headers\n    headers:\n      color: #fff\n", "7 links.match.headers.color"},
		{aLink + "    headers: null\n    pattern: #.paid\n", "6 links.match.pattern"},
		{aLink + "    headers: {}\n    pattern: #.paid\n", "6 links.match.pattern"},
		{aLink + "    type: ''\n    mode: all\n    pattern: #.paid\n", "7 links.match.pattern"},
		{aLink + "    pattern: ~\n    headers:\n", "6 links.match.headers"},
		{"points:\n- match:\n    type: null\n    pattern: #.paid\n", "4 points.match.pattern"},
		{aLink + "    <<: {pattern: }\n", "5 links.match.pattern"},
		{"channels:\n  a:\n    policy:\n      producers:\n", "4 channels.a.policy.producers"},
		{"channels:\n- name: a\n  policy: {producers: }\n", "3 channels.policy.producers"},
		{"users:\n  a:\n    permissions:\n    - channels: #\n", "4 users.a.permissions.channels"},
		{"vhosts:\n  v:\n    policies:\n      p:\n        pattern: #a\n", "5 vhosts.v.policies.p.pattern"},
	} {
		file, where := c[0], c[1]
		_, err := strict.DecodeYAML[api.Configuration]([]byte(file))
		faults := faultsOf(t, err)
		require.Len(t, faults, 1, file)
		require.Contains(t, faults[0], where+": is blank", file)
		require.Contains(t, faults[0], "quotes")
	}
}

func TestBlankValuesThatMeanWhatTheySay(t *testing.T) {
	t.Parallel()
	for _, file := range []string{
		aLink + "    pattern: '#.paid'\n",
		aLink + "    pattern: order.# # all orders\n",
		aLink + "    pattern: null\n",
		aLink + "    pattern: ''\n",
		aLink + "    type: all\n    pattern:\n",
		aLink + "    headers: {a: 1}\n    pattern:\n",
		aLink + "    headers: {}\n    mode:\n",
		aLink + "    type: topic\n    pattern: a\n    headers:\n    mode:\n",
		aLink + "    type: headers\n    headers:\n      color:\n      size: # any\n      shape: null\n",
		"channels:\n  a:\n  b:\n    policy:\n      lease:\n      producers: []\n",
		"schedules:\n  s:\n    payload: {match: {pattern: }}\n",
	} {
		_, err := strict.DecodeYAML[api.Configuration]([]byte(file))
		require.NoError(t, err, file)
	}
}

func TestYAMLErrorsSayWhatToDo(t *testing.T) {
	t.Parallel()
	for file, says := range map[string]string{
		aLink + "    pattern: *.paid\n":                    "Line 5 has a value that begins with *: put it in quotes",
		aLink + "    pattern: *\n":                         "Line 5 has a value that begins with *: put it in quotes",
		"schedules:\n  a:\n    cron: */5 * * * *\n":        "Line 3 has a value that begins with *: put it in quotes",
		"schedules:\n  a:\n    cron: @daily\n":             "Line 3 has a value that begins with @: put it in quotes",
		"links:\n- {match: {pattern: #.paid}}\n":           "Line 2 has a value that begins with #",
		"users: {a: {permissions: [{channels: #}]}}\n":     "Line 1 has a value that begins with #",
		"channels:\n  a: *usual\n":                         "an anchor that the file does not define",
		"channels:\n  a: {}\n   b: {}\n":                   "the indentation does not fit",
		"channels:\n  a: b: c\n":                           "a value has a colon and needs quotes",
		"channels:\n  a: {mode: \"fifo}\n":                 "a closing quote is missing",
		"vhosts: {v: {policies: {p: {pattern: \"\\.\"}}}}": "use single quotes",
		"channels: {}\n---\nlinks: []\n":                   "several documents",
	} {
		_, err := strict.DecodeYAML[api.Configuration]([]byte(file))
		require.ErrorContains(t, err, says, file)
	}
}
