package eventstore_test

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/internal/kinds"
	"leat/migrations/dbtest"
)

// kinds.Table lists every event kind in the database, and agrees with leat.effects on how each changes a message's
// state and attempt count.
func TestKinds(t *testing.T) {
	t.Parallel()
	type effect struct {
		Kind     domain.Kind
		State    kinds.State
		Attempts int
	}
	pool := dbtest.Borrow(t)
	rows, _ := pool.Query(t.Context(), `
		select k::text,
		       case when e.kind is null then '' else coalesce((array['ready', 'delayed', 'in flight', 'dead'])[e.state + 1], 'gone') end,
		       case when e.kind is null then 0 else coalesce(e.attempts, $1) end
		from unnest(enum_range(null::leat.event_kind)) k
		left join leat.effects e on e.kind = k`, kinds.Restart)
	stored, err := pgx.CollectRows(rows, pgx.RowToStructByPos[effect])
	require.NoError(t, err)
	var stated []effect
	for _, kind := range eventstore.Kinds() {
		row := kinds.Of(kind)
		stated = append(stated, effect{kind, row.State, row.Attempts})
		parsed, err := eventstore.ParseKind(string(kind))
		require.NoError(t, err)
		require.Equal(t, kind, parsed)
	}
	require.ElementsMatch(t, stored, stated)
	_, err = eventstore.ParseKind("message.eaten")
	require.Error(t, err)
}
