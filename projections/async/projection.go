package async

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// Projection is a view that follows the log. Several generations of a projection may exist
// at the same time, and each row belongs to one of them.
type Projection interface {
	// Name identifies the projection in leat.projections. It never changes.
	Name() string
	// Version is the version of its code. A higher version makes the broker build a new
	// generation beside the old one.
	Version() int
	// Apply writes the effects of a range of events into the rows of a generation. It keeps
	// nothing in memory between two calls. After an error its changes are rolled back.
	// Unless the error comes from the database, it means that Apply cannot handle an event
	// of the range.
	Apply(ctx context.Context, tx pgx.Tx, r Range) error
	// Drop removes a batch of a generation's rows, and returns how many.
	Drop(ctx context.Context, tx pgx.Tx, generation int) (int64, error)
}

// Range is the events of the log after After, up to and including UpTo, for one generation. No open transaction can
// still add an event to it.
type Range struct {
	Generation  int
	After, UpTo domain.Position

	events *rangeEvents // events that were already read
}

// All lists the projections that a broker maintains.
func All() []Projection { return []Projection{Statistics{}, Consumers{}, Failures{}, Causes{}} }
