package commands

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/check"
	"leat/commands/internal/points"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Holding asks for a point that holds keys in a queue.
type Holding struct {
	Stream, Point, Actor string
	Partitions           int // of a new point; 0 means 1
	Queue                string
	QueueRefusal         error // if not nil, the error for a queue that does not exist
}

const (
	checkHoldingSQL = `-- commands.checkHolding
select leat_core.check_holding($1, $2, $3)`
	declareHoldingSQL = `-- commands.declareHolding
select leat_core.declare_holding($1, $2, nullif($3, 0), $4, nullif($5, ''))`
)

// DeclareHolding declares the FIFO queue, the point and its parkIn where they are missing, all or none of them. It reports whether
// the point is new. The error is point_conflict if that would change a queue, another parkIn, or a point that a file declares.
func (b Broker) DeclareHolding(ctx context.Context, h Holding) (created bool, err error) {
	if err := points.Check(h.Actor, h.Stream, h.Point); err != nil {
		return false, err
	}
	if h.Partitions < 0 || h.Partitions > 64 {
		var f check.Faults
		f.Invalid(-1, "partitions", "must be from 1 to 64")
		return false, f.Err()
	}
	err = catalog.Together(ctx, b.Declarations, func(tx pgx.Tx, d catalog.Declarations) error {
		var hasQueue bool
		if err := stmt.QueryRow(ctx, tx, checkHoldingSQL, []any{h.Stream, h.Point, h.Queue}, &hasQueue); err != nil {
			return err
		}
		if !hasQueue {
			if h.QueueRefusal != nil {
				return h.QueueRefusal
			}
			if _, _, err := d.DeclareChannel(ctx, h.Actor, catalog.ChannelSpec{Name: h.Queue, Mode: spec.FIFO}); err != nil {
				return err
			}
		}
		return stmt.QueryRow(ctx, tx, declareHoldingSQL, []any{h.Stream, h.Point, h.Partitions, h.Queue, h.Actor}, &created)
	})
	return created, err
}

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
