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
)

//nolint:revive // each type is documented where it is declared
type (
	Format         = codec.Format
	Source         = writer.Source
	TreeSource     = writer.TreeSource
	Snapshot       = lookup.Snapshot
	Channel        = lookup.Channel
	ErasingSource  = erase.ErasingSource
	ReceiptSource  = erase.ReceiptSource
	ErasingLog     = erase.ErasingLog
	Selection      = erase.Selection
	ErasurePlan    = erase.ErasurePlan
	PlannedMessage = erase.PlannedMessage
	Leftovers      = erase.Leftovers
	Erased         = erase.Erased
	VerifyConfig   = verify.Config
	Verified       = verify.Verified
	RestoreConfig  = restore.Config
	Restore        = restore.Restore
	Restored       = restore.Restored
)

// The formats of a file.
const (
	NDJSON  = codec.NDJSON
	Parquet = codec.Parquet
)

// ParseFormat parses the name of a format.
func ParseFormat(s string) (Format, error) { return codec.ParseFormat(s) }

// Verify checks an archive without a broker. It returns ArchiveDamaged if damaged files are its only fault.
func Verify(ctx context.Context, c VerifyConfig) (Verified, error) { return verify.Run(ctx, c) }

// NewRestore verifies an archive, as Verify does, before it is restored. It needs no database.
func NewRestore(ctx context.Context, c RestoreConfig) (*Restore, error) { return restore.New(ctx, c) }

// CheckEmpty returns an error if a database has events, except those of an unfinished restore.
func CheckEmpty(ctx context.Context, pool *pgxpool.Pool) error { return restore.CheckEmpty(ctx, pool) }

// CheckFinished returns an error if the database holds an unfinished restore.
func CheckFinished(ctx context.Context, p *pgxpool.Pool) error { return restore.CheckFinished(ctx, p) }
