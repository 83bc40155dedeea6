// Package usage tracks whether channels are in use, and deletes those that have been idle for too long.
package usage

import (
	"context"

	"leat/commands/internal/catalog"
	"leat/commands/internal/core"
)

// Broker has the commands of this package. commands.Broker embeds it, so its exported methods are public.
type Broker struct {
	env     *core.Env
	tracker *Tracker
	catalog catalog.Declarations
}

// New returns a Broker.
func New(t *Tracker, d catalog.Declarations) *Broker { return &Broker{t.env, t, d} }

// Run deletes expired channels until the context ends.
func Run(ctx context.Context, b *Broker) error {
	return b.env.Tasks.Run(ctx, "unused queues", b.expire)
}
