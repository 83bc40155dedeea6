package commands

import (
	"context"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

const heldKeysSQL = `-- commands.heldKeys
select leat_core.read_held_keys($1, $2)`

// HeldKeys returns the routing keys of which a point's parking queue has messages.
func (b Broker) HeldKeys(ctx context.Context, stream, point string) (keys []string, err error) {
	err = stmt.QueryRow(ctx, b.env.Pool, heldKeysSQL, []any{stream, point}, &keys)
	return keys, err
}

const parkHeldSQL = `-- commands.parkHeld
select h.passed, h.free, h.released from leat_core.park_held($1, $2, $3, $4, $5, $6, $7, $8, nullif($9, '')) h`

// ParkHeld parks the messages of a run up to the first one that is not held, and moves the point past them. It may be repeated.
func (b Broker) ParkHeld(ctx context.Context, run domain.HeldRun) (result domain.HeldResult, err error) {
	offsets := make([]int64, len(run.Messages))
	keys := make([]string, len(run.Messages))
	for i, m := range run.Messages {
		offsets[i] = int64(m.Offset)
		keys[i] = m.RoutingKey
	}
	args := []any{run.Stream, run.Point, run.Generation, run.Lease.Partition, run.Lease.Generation, run.Floor, offsets, keys, run.Actor}
	err = stmt.QueryRow(ctx, b.env.Pool, parkHeldSQL, args, &result.Passed, &result.Free, &result.Released)
	return result, err
}
