package commands

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/schedule"
)

// ParseMirrorTarget parses a URL such as nats://host:4222/STREAM or kafka+tls://a:9092,b:9092/topic.
func ParseMirrorTarget(url string) (MirrorTarget, error) { return catalog.ParseMirrorTarget(url) }

// Together runs f in one transaction, during which nobody else can declare or delete channels, links or relays. A
// rejected change rolls back only itself, so f can decide whether to keep the others. If f returns an error, all
// changes are rolled back.
func (b Broker) Together(ctx context.Context, f func(tx pgx.Tx, d Declarations) error) error {
	return catalog.Together(ctx, b.Declarations, f)
}

// NextRuns returns the next n times at which a schedule is due, from the first one on.
func NextRuns(cron, zone string, first time.Time, n int) ([]time.Time, error) {
	at, err := schedule.Parse(cron, zone)
	if err != nil {
		return nil, err
	}
	return at.Runs(first, n), nil
}
