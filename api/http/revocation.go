package httpapi

import (
	"context"
	"errors"
	"fmt"

	"leat/eventstore/domain"
)

// untilRevoked wraps the handler of a command that may run for long. The command is cancelled, as if its client had
// disconnected, when the caller loses the route's right or one that the handler has checked with authorize.
func (s *server) untilRevoked(handler func(*call) error) func(*call) error {
	return func(c *call) error {
		ctx, watch, release := s.Access.HoldCommand(c.ctx(), c.identity)
		defer release()
		watch(c.requiredRight, c.channel)
		c.r = c.r.WithContext(ctx)
		c.watchRight = watch
		err := handler(c)
		refusal, revoked := errors.AsType[*domain.Error](context.Cause(ctx))
		if err == nil || !revoked {
			return err
		}
		stopped := domain.NewError(refusal.Code, "%s The command was stopped, and what it has done so far stays.", refusal.Message)
		if errors.Is(err, errResponseInterrupted) {
			return fmt.Errorf("%w: %w", errResponseInterrupted, stopped)
		}
		return stopped
	}
}
