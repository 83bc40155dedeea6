package system

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive"
	"leat/migrations/dbtest"
)

// Archives restore the messages that retention has kept, whether they were started before or after it.
func TestRestoreKeptEvents(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database, "--projections=false")
	before, after := t.TempDir(), t.TempDir()
	broker.Leat("log", "name", "production")
	broker.Leat("channel", "declare", "jobs")
	broker.Sendf("PUT /v1/channels/ledger", `{"kind":"stream"}`)
	for _, name := range []string{"Ada", "Bob"} { // publish through two successive exchanges of the same name, deleting each
		broker.SQL(`select leat_core.declare_channel('in', 'exchange', 'fanout', '{}', 'test')`)
		broker.SQL(`select leat.declare_link('in', target) from unnest('{jobs,ledger}'::text[]) target`)
		broker.SQL(`select leat.publish_batch('in', array['1', '"` + name + `"']::bytea[], '{k,` + name + `}')`)
		broker.SQL(`select leat_core.delete_channel('in', true, 'test')`)
	}
	broker.SQL(`select leat.ack('jobs', array(select receipt from leat.poll('jobs', 1)))`)
	broker.SQL(`select setval('leat.position_seq', min(high)) from leat.partitions`)
	broker.Leat("publish", "jobs", "2")
	broker.Leat("archive", "--to", before)
	dropped := dropExpired(t, pool)
	require.Contains(t, broker.Leat("log", "--kept"), `"payload":"Bob"`)
	broker.Leat("archive", "--to", after, "--format", "parquet")
	broker.Leat("erase", "--key", "Bob", "--yes")
	broker.Leat("verify", "--chain")

	const heldSQL = `select string_agg(m.message_id || encode(e.payload, 'escape'), ' ' order by m.message_id)
		from leat.queue_messages m join leat.events e on e.position = m.origin_message_id`
	require.Regexp(t, `^\d+"Ada" \d+1 \d+2$`, broker.SQL(heldSQL))
	for _, dir := range []string{before, after} {
		broker.Leat("archive", "--to", dir)
		require.NotContains(t, broker.Leat("log", "--archive", dir), `"payload":"Bob"`)
		restored, _ := restoreArchive(t, dir)
		require.Equal(t, broker.SQL(heldSQL), clitest.InDatabase(t, restored, heldSQL))
		require.Equal(t, broker.SQL(`select leat.log_id()`)+"production", clitest.InDatabase(t, restored, `select id || name from leat.log_identity`))
		verifyRestored(t, restored)
	}

	early, err := archive.NewRestore(t.Context(), archive.RestoreConfig{Dir: after, Until: dropped + 2})
	require.NoError(t, err)
	_, err = early.Run(t.Context(), dbtest.New(t), nil)
	require.ErrorContains(t, err, "the earliest --until")
}
