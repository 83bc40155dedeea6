package deliver

import (
	"slices"
	"time"

	"leat/commands/internal/stmt"
)

const readyKeysSQL = `-- commands.readyKeys
select leat_core.ready_keys($1, $2)`

// waitersWithReadyKeys takes the waiting polls that filter by routing key, and returns those whose keys may have ready messages.
// It ends the delivery attempt for the others. One statement checks all their keys, so that a new message does not
// trigger a delivery query for every consumer of another key. A poll that must respond now is always included.
func (d *dispatcher) waitersWithReadyKeys(filtering []*waiter) []*waiter {
	if !slices.ContainsFunc(filtering, func(w *waiter) bool { return !slices.Equal(w.req.RoutingKeys, filtering[0].req.RoutingKeys) }) {
		return filtering // all polls want the same keys, so one delivery query serves them
	}
	var keys, found []string
	for _, w := range filtering {
		keys = append(keys, w.req.RoutingKeys...)
	}
	dl := d.deliverer
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	if err := stmt.QueryRow(ctx, dl.env.Pool, readyKeysSQL, []any{d.channel.ID, keys}, &found); err != nil {
		return filtering // ignore the error: the delivery queries for these polls will report it
	}
	ready := make(map[string]bool, len(found))
	for _, key := range found {
		ready[key] = true
	}
	var hopeful, idle []*waiter
	now := time.Now()
	for _, w := range filtering {
		if w.expired(now) || slices.ContainsFunc(w.req.RoutingKeys, func(key string) bool { return ready[key] }) {
			hopeful = append(hopeful, w)
		} else {
			idle = append(idle, w)
		}
	}
	d.finishAttempt(idle, nil)
	return hopeful
}
