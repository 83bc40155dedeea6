package httpapi_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/spec"
)

// The database agrees with spec.PolicyPatch on the policy fields, their defaults, and the kinds of channel to which
// each applies.
func TestPolicyFieldsMatchTheDatabase(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, of := range []string{"", `"mode": "fifo"`, `"kind": "stream"`, `"kind": "exchange", "type": "topic"`} {
		channel := read[api.Channel](s.must(201, "PUT", "/v1/channels/c", "{"+of+"}"))
		values := spec.SettingsOf(channel.Policy)
		var columns, stored []string
		for _, field := range spec.PolicyFields() {
			if !slices.Contains(field.For, channel.Kind) && !slices.Contains(field.For, channel.Mode) {
				require.NotContains(t, values, field.Path)
				continue
			}
			want := field.Default
			if d, err := time.ParseDuration(want); err == nil && want != "0" {
				want = d.String()
			} else if want == "" || want == "none" {
				want = "[]"
			}
			require.Equal(t, strings.Trim(want, `"`), strings.Trim(values[field.Path], `"`), field.Path)
			columns = append(columns, field.Column)
		}
		require.NoError(t, s.pool.QueryRow(t.Context(), `
			select array_agg(s.name) from leat_core.channel_settings() s where leat_core.no_setting($1, $2, s.scope) is null`,
			channel.Kind, channel.Mode).Scan(&stored))
		require.ElementsMatch(t, columns, stored, of)
		s.must(204, "DELETE", "/v1/channels/c", "")
	}
}
