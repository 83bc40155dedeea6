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
	RoutingKey string           // must not be empty
	ToID       domain.MessageID // later messages stay; 0 is no bound
}

// Removal is the result of a cancellation by key, or of a purge.
type Removal struct {
	Removed  int64
	InFlight int64 // selected messages that stay, because consumers have them
	Held     int64 // only from PreviewRemoval: those of Removed that circuits hold

	ToID  domain.MessageID // only from PreviewRemoval: it has counted no later message
	Event domain.Position  // the last message.purged event; 0 if nothing was removed
}

// Cancel removes the ready and delayed messages of a routing key, and those that its circuit holds. It leaves
// in-flight messages and other dead letters alone. If another transaction has locked the key, Cancel waits with the same
// timeout as a publish, and then fails with the error code busy.
func (b Broker) Cancel(ctx context.Context, req CancelRequest) (Removal, error) {
	if _, err := b.checkCancel(ctx, req); err != nil { // validate here, so that errors refer to this request and not to a Transaction
		return Removal{}, err
	}
	result, err := b.Transact(ctx, Transaction{Cancel: []CancelRequest{req}})
	if err != nil {
		return Removal{}, err
	}
	return result.Cancel[0], nil
}

// checkCancel validates a request, and returns its queue.
func (b Broker) checkCancel(ctx context.Context, req CancelRequest) (domain.ChannelID, error) {
	var f check.Faults
	f.Label("actor", req.Actor)
	f.Key(-1, "routingKey", req.RoutingKey)
	checkToID(&f, "toId", req.ToID)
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
// that case, it rolls back and runs again without that cancellation. Any other duplicate of a cancelled message is an error.
func cancelAndPublish(
	ctx context.Context, tx pgx.Tx, t Transaction, staged []*publish.Staged, cause domain.MessageID,
) (result TransactionResult, err error) {
	if len(t.Cancel) > 0 {
		for _, s := range staged {
			s.MarkWithCancel()
		}
	}
	skip := make([]bool, len(t.Cancel))
	for {
		attempt := tx
		if len(t.Cancel) > 0 && len(t.Publish) > 0 {
			if attempt, err = tx.Begin(ctx); err != nil { // a savepoint; the outer commit releases it
				return result, stmt.NotExecuted(err)
			}
		}
		if result.Cancel, err = cancelAll(ctx, attempt, t, skip); err != nil {
			return result, err
		}
		if result.Publish, err = writePublishes(ctx, attempt, t.Publish, staged, cause); err != nil {
			return result, err
		}
		retry := false
		for i, req := range t.Cancel {
			if result.Cancel[i].Removed > 0 && (allDuplicates(staged, result.Publish) || hasDuplicateWithKey(t.Publish, result.Publish, req.RoutingKey)) {
				skip[i] = true
				retry = true
			}
		}
		if err := checkDuplicates(ctx, attempt, &result, retry); err != nil || !retry {
			return result, err
		}
		if err := attempt.Rollback(ctx); err != nil {
			return result, stmt.NotExecuted(err)
		}
	}
}

// With $2, a message does not count if its own transaction had a cancellation, which this one may repeat.
const cancelledOriginalSQL = `-- commands.cancelledOriginal
select coalesce(min(c.id), 0)
from leat_core.cancelled_here($1) c (id)
where not ($2 and exists (select from leat_core.event(c.id) e where e.data ? 'withCancel'))`

// checkDuplicates fails if a transaction has cancelled a message that one of its publishes duplicates.
func checkDuplicates(ctx context.Context, tx pgx.Tx, result *TransactionResult, mayBeRetry bool) error {
	var originals []domain.MessageID
	for _, published := range result.Publish {
		for _, m := range published.Messages {
			if m.Duplicate {
				originals = append(originals, m.MessageID)
			}
		}
	}
	if originals == nil || !slices.ContainsFunc(result.Cancel, func(r Removal) bool { return r.Removed > 0 }) {
		return nil
	}
	var cancelled domain.MessageID
	if err := stmt.QueryRow(ctx, tx, cancelledOriginalSQL, []any{originals, mayBeRetry}, &cancelled); err != nil {
		return stmt.NotExecuted(err)
	}
	for i, published := range result.Publish {
		if n := slices.IndexFunc(published.Messages, func(m Published) bool { return m.MessageID == cancelled }); n >= 0 {
			return withFieldPrefix("publish", i, &domain.Error{
				Code: domain.DedupConflict, Index: n, Field: "dedupId",
				Message: "was used for message " + cancelled.String() + ", which this transaction would cancel: give the new message another one",
			})
		}
	}
	return nil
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
select removed, case when $4 then leat_core.count_in_flight(c.id, $2) else 0 end, leat_core.last_purge(c.id, removed)
from leat_core.live_channel($1, kind => 'queue') c
cross join lateral leat_core.cancel_key(c.id, $2, nullif($3, ''), nullif($5::bigint, 0)) removed`

// cancelAll runs a transaction's cancellations. It locks the routing keys in a fixed order, to avoid deadlocks. A replacement
// does not count the messages in flight, because its cost would then grow with them.
func cancelAll(ctx context.Context, tx pgx.Tx, t Transaction, skip []bool) ([]Removal, error) {
	requests := t.Cancel
	if len(requests) == 0 {
		return nil, nil
	}
	order := make([]int, len(requests))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(i, j int) int {
		return cmp.Or(cmp.Compare(requests[i].Queue, requests[j].Queue), cmp.Compare(requests[i].RoutingKey, requests[j].RoutingKey))
	})
	results := make([]Removal, len(requests))
	for _, i := range order {
		if skip[i] {
			continue
		}
		req := requests[i]
		replaces := slices.ContainsFunc(t.Publish, func(p PublishRequest) bool { return p.Channel == req.Queue })
		args := []any{req.Queue, req.RoutingKey, req.Actor, !replaces, req.ToID}
		if err := stmt.QueryRow(ctx, tx, cancelSQL, args, &results[i].Removed, &results[i].InFlight, &results[i].Event); err != nil {
			return nil, stmt.NotExecuted(err)
		}
	}
	return results, nil
}
