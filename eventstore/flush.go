package eventstore

import (
	"context"
	"sync/atomic"

	"leat/eventstore/domain"
)

const durablePositionSQL = `-- eventstore.durablePosition
select leat_core.durable_position($1, $2)`

// DurablePosition returns the settled position (up to which no append is still open) once the log is on disk up to it.
// A crash of PostgreSQL neither loses an event up to this position, nor issues one of these positions again.
func (s *Store) DurablePosition(ctx context.Context) (domain.Position, error) {
	return s.readDurablePosition(ctx, &s.durableTo, false)
}

// ReplicatedPosition returns a position up to which no append is still open and the log is on disk. Unlike
// DurablePosition, it also waits for synchronous standbys, as a publish does.
func (s *Store) ReplicatedPosition(ctx context.Context) (domain.Position, error) {
	return s.readDurablePosition(ctx, &s.replicatedTo, true)
}

func (s *Store) readDurablePosition(ctx context.Context, known *atomic.Int64, replicated bool) (domain.Position, error) {
	var position domain.Position
	if err := s.pool.QueryRow(ctx, durablePositionSQL, known.Load(), replicated).Scan(&position); err != nil {
		return 0, FromPg(err)
	}
	known.Store(int64(position))
	return position, nil
}
