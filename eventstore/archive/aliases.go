package archive

import (
	"context"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/restore"
	"leat/eventstore/archive/internal/verify"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
)

// The types of internal packages that callers name. Their comments are at their definitions.
//
//nolint:revive // documented at their definitions
type (
	Format = codec.Format
	Source = writer.Source

	Snapshot = lookup.Snapshot
	Channel  = lookup.Channel
	Query    = lookup.Query
	Step     = lookup.Step

	ErasingSource  = erase.ErasingSource
	ErasingLog     = erase.ErasingLog
	Selection      = erase.Selection
	ErasurePlan    = erase.ErasurePlan
	Leftovers      = erase.Leftovers
	Erasing        = erase.Erasing
	PendingErasure = erase.Pending

	VerifyConfig = verify.Config
	Verified     = verify.Verified

	RestoreConfig = restore.Config
	Restored      = restore.Restored
)

// The formats of a file.
const (
	NDJSON  = codec.NDJSON
	Parquet = codec.Parquet
)

// ParseFormat parses the name of a format.
func ParseFormat(s string) (Format, error) { return codec.ParseFormat(s) }

// NewErasing returns what erasures have yet to change in a snapshot. erased has the sorted messages that the log has erased since
// the position Snapshot.Erased.
func NewErasing(s *Snapshot, erased []domain.MessageID, pending []PendingErasure) *Erasing {
	return erase.NewErasing(s, erased, pending)
}

// Verify checks an archive without a broker. It returns ArchiveDamaged if damaged files are its only fault.
func Verify(ctx context.Context, c VerifyConfig) (Verified, error) { return verify.Run(ctx, c) }

// NewRestore verifies an archive, as Verify does, before it is restored. It needs no database.
func NewRestore(ctx context.Context, c RestoreConfig) (*restore.Restore, error) {
	return restore.New(ctx, c)
}

// CheckEmpty returns an error if a database has events, except those of an unfinished restore, and the starts and stops
// of brokers that have done nothing else.
func CheckEmpty(ctx context.Context, pool *pgxpool.Pool) error { return restore.CheckEmpty(ctx, pool) }

// CheckFinished returns an error if the database holds an unfinished restore.
func CheckFinished(ctx context.Context, p *pgxpool.Pool) error { return restore.CheckFinished(ctx, p) }
