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

// The types of the internal packages that callers name are described beside their code.

type (
	// Format is the format of a file.
	Format = codec.Format
	// Source is a broker with the log to archive.
	Source = writer.Source

	// Snapshot is a consistent view of an archive, for one query.
	Snapshot = lookup.Snapshot
	// Channel is a channel as far as the archive knows it.
	Channel = lookup.Channel

	// ErasingSource is the access to the log that a Follower needs.
	ErasingSource = erase.ErasingSource
	// ErasingLog is the access to the log that an Eraser needs.
	ErasingLog = erase.ErasingLog
	// Selection selects the messages to erase.
	Selection = erase.Selection
	// ErasurePlan lists the messages that an erasure removes.
	ErasurePlan = erase.ErasurePlan
	// Leftovers is what remains after an erasure.
	Leftovers = erase.Leftovers

	// VerifyConfig says what to verify an archive against.
	VerifyConfig = verify.Config
	// Verified describes an archive that has passed its verification.
	Verified = verify.Verified

	// RestoreConfig says what to restore.
	RestoreConfig = restore.Config
	// Restored describes a finished restore.
	Restored = restore.Restored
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
func NewRestore(ctx context.Context, c RestoreConfig) (*restore.Restore, error) {
	return restore.New(ctx, c)
}

// CheckEmpty returns an error if a database has events, except those of an unfinished restore, and the starts and stops
// of brokers that have done nothing else.
func CheckEmpty(ctx context.Context, pool *pgxpool.Pool) error { return restore.CheckEmpty(ctx, pool) }

// CheckFinished returns an error if the database holds an unfinished restore.
func CheckFinished(ctx context.Context, p *pgxpool.Pool) error { return restore.CheckFinished(ctx, p) }
