package replication

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"leat/eventstore"
)

// partitionsOf fills the deprecated Partitions fields. It is nil without a group.
func partitionsOf(leases []eventstore.Lease) []int {
	if leases == nil {
		return nil
	}
	partitions := make([]int, len(leases))
	for i, lease := range leases {
		partitions[i] = lease.Partition
	}
	return partitions
}

// Listener receives the notifications of one database. It counts as a broker while it runs.
//
// Deprecated: Use eventstore.Notifier.
type Listener struct {
	URL        string // a direct connection to PostgreSQL, not through a transaction pooler
	Logger     *slog.Logger
	Wake       func(channels ...eventstore.ChannelID) // a call without channels wakes all of them
	ProveEvery time.Duration                          // interval of connection health checks; maximum and default: 5 s
}

// Run listens until ctx ends.
func (l *Listener) Run(ctx context.Context) error {
	notifier := eventstore.NewNotifier(eventstore.NotifierConfig{
		URL: l.URL, Logger: l.Logger, AliveEvery: min(l.ProveEvery, 5*time.Second),
		CrowdLasts: time.Nanosecond, // the caller does not poll, so SQL publishers must always notify
	})
	notifier.Subscribe(func(channels ...eventstore.ChannelID) {
		if slices.Contains(channels, eventstore.AnyChannel) {
			channels = nil
		}
		l.Wake(channels...)
	})
	return notifier.Run(ctx)
}
