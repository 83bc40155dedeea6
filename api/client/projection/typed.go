package projection

import (
	"context"

	"leat/api/client"
)

// Typed adapts a handler that takes the decoded payload as its last argument, for [Run] or [RunSQL]:
//
//	func add(ctx context.Context, tx pgx.Tx, m client.Message, sale Sale) error { … }
//
//	err := projection.Run(ctx, leat, pool, config, projection.Typed(add))
//
// It decodes as [client.Typed] does. A payload that does not decode counts as a failure of the handler, so the point's
// failure policy applies.
func Typed[Tx, T any](handle func(ctx context.Context, tx Tx, m client.Message, payload T) error) func(context.Context, Tx, client.Message) error {
	return func(ctx context.Context, tx Tx, m client.Message) error {
		var payload T
		if err := client.Decode(m.Content, &payload); err != nil {
			return err
		}
		return handle(ctx, tx, m, payload)
	}
}
