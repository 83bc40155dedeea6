package commands_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// The name makes make test-hostile run it beside the tests of the guarantees G1 to G9, whose queues it checks.
func TestG1ToG9RunWithALimitAndATTL(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	declare := func(name, policy string) []bool {
		var limited, expires bool
		require.NoError(t, pool.QueryRow(t.Context(), `
			select (c.channel).limit_messages > 0, (c.channel).message_ttl > '0'
			from leat_core.declare_channel($1, 'queue', 'standard', $2::jsonb, 'test') c`, name, policy).Scan(&limited, &expires))
		return []bool{limited, expires}
	}
	hostile := os.Getenv(dbtest.HostileEnv) != ""
	require.Equal(t, []bool{hostile, hostile}, declare("plain", `{}`))
	require.Equal(t, []bool{false, false}, declare("own", `{"limit_bytes": 100, "message_ttl": "0"}`))
}
