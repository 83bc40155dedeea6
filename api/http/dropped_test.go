package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestChangesSayHowManyMessagesTheyDrop(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	for i, c := range []struct {
		kind, policy string
		dropped      int64
	}{
		{"queue", `{"limit": {"messages": 2, "overflow": "dropOldest"}}`, 3},
		{"queue", `{"limit": {"bytes": 7, "overflow": "dropOldest"}}`, 4},
		{"queue", `{"limit": {"messages": 5, "overflow": "dropOldest"}}`, 0},
		{"queue", `{"limit": {"messages": 2}}`, 0},
		{"stream", `{"retention": {"messages": 1}}`, 4},
		{"stream", `{"retention": {"bytes": 8}}`, 3},
		{"stream", `{"retention": {"age": "1h"}}`, 0},
	} {
		name := fmt.Sprint("c", i)
		path := "/v1/channels/" + name
		s.must(201, "PUT", path, fmt.Sprintf(`{"kind": %q}`, c.kind))
		for range 5 {
			s.publish(name, `{"payload":1234}`)
		}
		file := fmt.Sprintf(`{"channels": {%q: {"kind": %q, "policy": %s}}}`, name, c.kind, c.policy)
		forced := read[api.Plan](s.must(200, "POST", "/v1/config/plan?force=true", file)).Changes[0]
		require.Equal(t, c.dropped, forced.Dropped, file)
		require.Empty(t, forced.Refused, file)
		if c.dropped > 0 {
			require.Contains(t, s.must(409, "POST", "/v1/config/apply", file).problem().Detail, fmt.Sprint(c.dropped, " messages"))
		}
		require.Equal(t, c.dropped, read[api.Channel](s.must(200, "PATCH", path, `{"policy": `+c.policy+`}`)).Dropped, file)
		if c.kind == "queue" {
			require.Equal(t, 5-c.dropped, read[api.Channel](s.must(200, "GET", path, "")).Counts.Ready, file)
		}
	}
}
