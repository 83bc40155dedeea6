package commands

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/commands/internal/publish"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// CancelRequest names the waiting messages of a routing key.
type CancelRequest struct {
	Queue      string
	Actor      string
	RoutingKey string // must not be empty
}

// Cancel removes the ready and delayed messages of a routing key, and returns their number, which may be 0. It leaves
// in-flight messages and dead letters alone. If another transaction has locked the key, Cancel waits with the same
// timeout as a publish, and then fails with the error code busy.
func (b Broker) Cancel(ctx context.Context, req CancelRequest) (int64, error) {
	cancelled, _, err := b.CancelWithWarning(ctx, req)
	return cancelled, err
}

// CancelWithWarning is Cancel, and also returns a warning if messages stay behind the key's circuit.
func (b Broker) CancelWithWarning(ctx context.Context, req CancelRequest) (cancelled int64, warning string, err error) {
	if _, err := b.checkCancel(ctx, req); err != nil { // validate here, so that errors refer to this request and not to a Transaction
		return 0, "", err
	}
	result, err := b.Transact(ctx, Transaction{Cancel: []CancelRequest{req}})
	if err != nil {
		return 0, "", err
	}
	return result.Cancel[0], result.CancelWarnings[0], nil
}

// checkCancel validates a request, and returns its queue.
func (b Broker) checkCancel(ctx context.Context, req CancelRequest) (domain.ChannelID, error) {
	var f check.Faults
	f.Label("actor", req.Actor)
	f.Key(-1, "routingKey", req.RoutingKey)
	if req.RoutingKey == "" {
		f.Invalid(-1, "routingKey", "must be given, and not be empty")
	}
	if err := f.Err(); err != nil {
		return 0, err
	}
	ch, err := b.env.Channels.FindQueue(ctx, b.env.Pool, req.Queue)
	return ch.ID, err
}

// cancelAndPublish runs a transaction's cancellations, and then its publishes. If a client retries the request, a
// cancellation would remove the message that the first attempt stored, and deduplication would drop its replacement. In
// that case, it rolls back and runs again without that cancellation.
func cancelAndPublish(
	ctx context.Context, tx pgx.Tx, t Transaction, staged []*publish.Staged, cause domain.MessageID,
) (result TransactionResult, err error) {
	skip := make([]bool, len(t.Cancel))
	for {
		attempt := tx
		if len(t.Cancel) > 0 && len(t.Publish) > 0 {
			if attempt, err = tx.Begin(ctx); err != nil { // a savepoint; the outer commit releases it
				return result, stmt.NotExecuted(err)
			}
		}
		if result.Cancel, result.CancelWarnings, err = cancelAll(ctx, attempt, t.Cancel, skip); err != nil {
			return result, err
		}
		if result.Publish, err = writePublishes(ctx, attempt, t.Publish, staged, cause); err != nil {
			return result, err
		}
		retry := false
		for i, req := range t.Cancel {
			if result.Cancel[i] > 0 && (allDuplicates(result.Publish) || hasDuplicateWithKey(t.Publish, result.Publish, req.RoutingKey)) {
				skip[i] = true
				retry = true
			}
		}
		if !retry {
			return result, nil
		}
		if err := attempt.Rollback(ctx); err != nil {
			return result, stmt.NotExecuted(err)
		}
	}
}

// hasDuplicateWithKey reports whether a message with a key is the duplicate of one that an earlier transaction has stored.
func hasDuplicateWithKey(requests []PublishRequest, results []PublishResult, key string) bool {
	stored := map[domain.MessageID]bool{}
	for i, result := range results {
		for n, m := range result.Messages {
			if requests[i].Messages[n].RoutingKey != key {
				continue
			}
			if m.Duplicate && !stored[m.MessageID] {
				return true
			}
			stored[m.MessageID] = true
		}
	}
	return false
}

const cancelSQL = `-- commands.cancel
select leat_core.cancel_key(c.id, $2, nullif($3, '')), leat_core.held_warning(c.id, $2)
from leat_core.live_channel($1, kind => 'queue') c`

// cancelAll runs the cancellations, and returns how many messages each one removed, and its warning. It locks the routing
// keys in a fixed order, to avoid deadlocks.
func cancelAll(ctx context.Context, tx pgx.Tx, requests []CancelRequest, skip []bool) ([]int64, []string, error) {
	if len(requests) == 0 {
		return nil, nil, nil
	}
	order := make([]int, len(requests))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(i, j int) int {
		return cmp.Or(cmp.Compare(requests[i].Queue, requests[j].Queue), cmp.Compare(requests[i].RoutingKey, requests[j].RoutingKey))
	})
	counts := make([]int64, len(requests))
	warnings := make([]string, len(requests))
	for _, i := range order {
		if skip[i] {
			continue
		}
		req := requests[i]
		if err := stmt.QueryRow(ctx, tx, cancelSQL, []any{req.Queue, req.RoutingKey, req.Actor}, &counts[i], &warnings[i]); err != nil {
			return nil, nil, stmt.NotExecuted(err)
		}
	}
	return counts, warnings, nil
}
