package sandbox

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
	"leat/api/client"
	"leat/commands"
	"leat/eventstore/supervise"
)

// probeTimeout limits the wait for a probe to begin, which a test's own open transaction can hold up.
const probeTimeout = 5 * time.Second

// skipCoolDowns lets time pass for all open circuits. It returns when those whose cool-down is over have chosen their probe.
func (b broker) skipCoolDowns(ctx context.Context, by time.Duration) error {
	circuits, err := b.circuits(ctx, "")
	if err != nil || !slices.ContainsFunc(circuits, func(c api.KeyCircuit) bool { return c.ProbeAt != nil }) {
		return err
	}
	conn, err := pgx.Connect(ctx, b.databaseURL)
	if err != nil {
		return fmt.Errorf("skip the cool-downs of circuits: %w", err)
	}
	defer conn.Close(ctx)
	ended, err := commands.ShortenCoolDowns(ctx, conn, by)
	if err != nil {
		return err
	}
	for deadline := time.Now().Add(probeTimeout); ; supervise.Sleep(ctx, pollInterval) {
		circuits, err := b.circuits(ctx, "")
		due := slices.IndexFunc(circuits, func(c api.KeyCircuit) bool { return c.ProbeAt != nil && !c.ProbeAt.After(ended) })
		if err != nil || due < 0 {
			return err
		}
		if c := &circuits[due]; time.Now().After(deadline) {
			return fmt.Errorf("the circuit of key %q in %s has not begun its probe: end the transactions that use this key", c.RoutingKey, c.Channel)
		}
	}
}

// queueKey is a routing key of a FIFO queue.
type queueKey struct{ queue, key string }

// recoveringKeys returns the keys whose circuit is half-open or closing, in one queue, or in all for "". Their dead letters
// are about to be delivered. Call it before reading their messages, so that none is missed while it returns to the queue.
func (b broker) recoveringKeys(ctx context.Context, queue string) (map[queueKey]bool, error) {
	circuits, err := b.circuits(ctx, queue)
	keys := map[queueKey]bool{}
	for i := range circuits {
		if c := &circuits[i]; c.State != "open" {
			keys[queueKey{c.Channel, c.RoutingKey}] = true
		}
	}
	return keys, err
}

// recoveringMessages returns the messages of recovering keys, unless an intentional delay holds up their key.
func recoveringMessages(messages []api.StoredMessage, recovering map[queueKey]bool) []api.StoredMessage {
	delayed := map[string]bool{}
	for i := range messages {
		if m := &messages[i]; m.State == "delayed" {
			delayed[m.RoutingKey] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(messages), func(m api.StoredMessage) bool {
		return !recovering[queueKey{m.Channel, m.RoutingKey}] || delayed[m.RoutingKey]
	})
}

// circuits returns the circuits of a queue that are not closed, or those of all queues for "".
func (b broker) circuits(ctx context.Context, queue string) (all []api.KeyCircuit, err error) {
	for filter := (client.CircuitsFilter{Channel: queue, Limit: 1000}); ; {
		page, err := b.Circuits(ctx, filter)
		if err != nil {
			return nil, err
		}
		all = append(all, page.Circuits...)
		if filter.Cursor = page.NextCursor; filter.Cursor == "" {
			return all, nil
		}
	}
}
