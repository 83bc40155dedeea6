// Package deadletter recovers and purges dead letters, and opens and closes circuits.
package deadletter

import (
	"leat/commands/internal/core"
)

// Broker has the commands of this package. commands.Broker embeds it, so its exported methods are public.
type Broker struct {
	env  *core.Env
	page int // dead letters per transaction
}

// New returns a Broker.
func New(env *core.Env, page int) *Broker { return &Broker{env, page} }
