package eventstore

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore/pgsession"
)

// Replay is the former name of Republish.
//
// Deprecated: Use Republish.
type Replay = Republish

// The former names of the constants for republishing.
//
// Deprecated: Use the names that begin with Republish.
const (
	ReplayColumns  = RepublishColumns
	ReplayStarted  = RepublishStarted
	ReplayResumed  = RepublishResumed
	ReplayAdvanced = RepublishAdvanced
	ReplayFinished = RepublishFinished
	ReplayNotFound = RepublishNotFound
	ReplayTaken    = RepublishTaken
)

// KeepConnection is a pgconn.Config.OnPgError that closes sessions which can no longer write.
//
// Deprecated: Use Survive.
func KeepConnection(conn *pgconn.PgConn, err *pgconn.PgError) bool {
	var config pgconn.Config
	Survive(&config)
	return config.OnPgError(conn, err)
}

// Poke reports that events may have been appended.
//
// Deprecated: Use Notifier.Committed.
func (h *Head) Poke() { h.wake() }

// SettledPositionTx is SettledPosition in a read committed transaction.
//
// Deprecated: Use SettledPosition.
func (s *Store) SettledPositionTx(ctx context.Context, tx pgx.Tx) (Position, error) {
	return settledPosition(ctx, tx)
}

// Run maintains the log until ctx ends. It returns the error of the first round, and logs later ones.
//
// Deprecated: Run Maintain with Tasks.Every.
func (s *Store) Run(ctx context.Context) error {
	if err := s.Maintain(ctx); err != nil && ctx.Err() == nil && !Unreachable(err) {
		return fmt.Errorf("maintain the log: %w", err)
	}
	return (&Tasks{Logger: s.Logger}).Every(ctx, 10*time.Second, "partitions", s.Maintain)
}

// Run drops expired partitions until ctx ends.
//
// Deprecated: Run Drop with Tasks.Every.
func (r *Retention) Run(ctx context.Context) error {
	if r.Age <= 0 {
		return nil
	}
	return (&Tasks{Logger: r.Store.Logger}).Every(ctx, time.Minute, "retention", func(ctx context.Context) error {
		_, err := r.Drop(ctx)
		return err
	})
}

// Sealer seals the log periodically.
//
// Deprecated: Run Store.SealAll with Tasks.Every.
type Sealer struct {
	Store    *Store
	Interval time.Duration // how long an event may stay unsealed; 0 seals nothing
}

// Run seals until ctx ends.
func (s *Sealer) Run(ctx context.Context) error {
	if s.Interval <= 0 {
		return nil
	}
	return (&Tasks{Logger: s.Store.Logger}).Every(ctx, min(5*time.Second, s.Interval), "seals", func(ctx context.Context) error {
		return s.Store.SealAll(ctx, s.Interval)
	})
}

// Survive is [pgsession.Survive].
func Survive(config *pgconn.Config) { pgsession.Survive(config) }

// Writable is [pgsession.Writable].
func Writable(config *pgconn.Config) { pgsession.Writable(config) }
