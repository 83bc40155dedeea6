package server

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/queries"
)

// Retention has dropped the event, or its snapshot, so only the archive can tie the two together.
func TestArchiverErasesSnapshots_Long(t *testing.T) {
	t.Parallel()
	for _, dropped := range []string{"accounts", "snapshots"} {
		t.Run(dropped, func(t *testing.T) {
			t.Parallel()
			s := newTiers(t)
			s.exec(`select leat_core.declare_channel('accounts', 'stream', 'stream', '{}', 'test')`)
			s.exec(`select leat_core.declare_channel('snapshots', 'stream', 'stream', '{"versioned": true}', 'test')`)
			add := func(key, person string) {
				s.exec(fmt.Sprintf(`select leat.publish('accounts', '1', '%s', headers => '{"person": "%s"}')`, key, person))
			}
			store := func(channel, key, state string) {
				page, err := s.queries.Key(t.Context(), "accounts", key, queries.KeyFilter{Snapshot: new(int64)})
				require.NoError(t, err)
				s.exec(fmt.Sprintf(`select leat.publish('%s', '{"version":%d,"state":"%s","basis":"%s"}', '%s')`, channel, page.Version, state, page.Basis, key))
			}
			snapshot := func(key, state string) { store("snapshots", key, state) }
			add("bob", "eve")
			s.exec(`select leat_core.alter_channel('accounts', '{"versioned": true}', 'test')`)
			snapshot("bob", "Eve street")
			add("ann", "ann")
			snapshot("ann", "earlier state")
			add("ann", "eve")
			snapshot("ann", "Eve town")
			store("accounts", "ann", "an event of its own")
			s.endPartition()
			add("cem", "cem")
			snapshot("cem", "other state")
			s.exec(`select leat_core.alter_channel('` + dropped + `', '{"retention_messages": 1}', 'test'), leat_core.trim_streams(100)`)
			require.NoError(t, s.archive())
			require.Positive(t, s.drop())
			const inLog = `select count(*)::text from leat.events where position('Eve'::bytea in payload) > 0`
			require.Equal(t, map[string]string{"accounts": "2", "snapshots": "0"}[dropped], s.text(inLog))

			s.mustErase(commands.EraseRequest{Headers: json.RawMessage(`{"person":"eve"}`)})
			require.NoError(t, s.archive())
			require.Equal(t, "0", s.text(inLog))
			archived := s.archived()
			require.NotContains(t, archived, "Eve")
			require.Contains(t, archived, "earlier state")
			require.Contains(t, archived, "other state")
			require.Contains(t, archived, "an event of its own")
			s.requireViewsMatch("after the erasure")
		})
	}
}
