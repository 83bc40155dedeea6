package commands_test

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// The outcome of a receipt is read from the batch events of its queue. The cost must not
// depend on how much other queues have written since.
func TestReceiptFateReadsItsQueue_Cost(t *testing.T) { // not parallel: it counts what the database reads
	b := setup(t)
	b.declare("quiet", spec.Standard, commands.PolicyPatch{})
	b.declare("busy", spec.Standard, commands.PolicyPatch{})
	write := func(queues ...string) {
		_, err := b.pool.Exec(ctx, `
			insert into leat.events (kind, channel_id, message_ids)
			select 'message.acked', (leat_core.live_channel(q)).id, array[n] from generate_series(1, 20000) n, unnest($1::text[]) q`, queues)
		require.NoError(t, err)
	}
	write("quiet", "busy") // these events are included in the planner statistics
	_, err := b.pool.Exec(ctx, `vacuum analyze leat.events`)
	b.publish("quiet", commands.Message{})
	held := b.receive("quiet", 1)[0]
	write("busy")
	require.NoError(t, err)

	conn, err := b.pool.Acquire(ctx)
	require.NoError(t, err)
	defer conn.Release()
	_, err = conn.Exec(ctx, `set random_page_cost = 4`) // PostgreSQL's default
	require.NoError(t, err)
	read := func() (pages int) {
		var text []byte
		require.NoError(t, conn.QueryRow(ctx, `
			explain (analyze, buffers, format json)
			select leat_core.receipt_outcome((leat_core.live_channel('quiet')).id, `+held.Receipt.Delivery.String()+`, `+held.MessageID.String()+`)`).Scan(&text))
		var plans []struct {
			Plan struct {
				Hit  int `json:"Shared Hit Blocks"`
				Read int `json:"Shared Read Blocks"`
			}
		}
		require.NoError(t, json.Unmarshal(text, &plans))
		return plans[0].Plan.Hit + plans[0].Plan.Read
	}
	// Warm up: the first call also reads the system catalog. The next calls use a custom query plan, and later ones a
	// generic plan.
	read()
	for range 8 {
		require.Less(t, read(), 50)
	}
}
