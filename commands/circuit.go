package commands

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"slices"
	"strings"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// CircuitRequest names the circuit of a routing key in a FIFO queue.
type CircuitRequest struct {
	Queue      string
	RoutingKey string // may be empty
	Actor      string

	// These apply only when CloseCircuit recovers the dead letters.
	ReplaySkipped bool // also recovers the dead letters that the key had skipped
	RenewTTL      bool // gives held messages the queue's TTL, if any, instead of the one that they have kept
	LetExpire     bool // closes even if the key's newest message expires, while an older one is delivered

	openedBefore *time.Time // as in CloseCircuitsRequest
}

// CircuitResult says what a command did with a circuit.
type CircuitResult struct {
	Changed   bool  // false if the circuit was already in this state
	Messages  int64 // messages dead-lettered by opening the circuit, or recovered by closing it
	Remaining int64 // after closing: the key's remaining dead letters, which newer messages will overtake
	Expired   int64 // held messages that closing has let expire, because their TTL had ended; not in Messages
	Skipped   int64 // those of the recovered Messages that had been skipped

	Warning string // set if the queue's DeadLetterRetention will remove the Remaining of a close that has recovered nothing
}

// OpenCircuit opens a circuit by hand. The waiting messages of the key go to the dead
// letters, and so do new messages, until CloseCircuit closes the circuit. A cool-down does
// not close it. The error is busy if an open transaction holds the key.
func (b Broker) OpenCircuit(ctx context.Context, req CircuitRequest) (CircuitResult, error) {
	return b.setCircuit(ctx, req, "open", false)
}

// CloseCircuit closes a circuit by hand. With recoverDead, the failed and held messages of the key wait
// in the queue again, in order and before new messages. Otherwise they become skipped dead letters. The error
// is busy if an open transaction holds the key.
//
// If the key's newest message would expire while an older one is delivered, the error is would_expire, unless RenewTTL or LetExpire is set.
//
// In a queue with DeadLetterExpired, held messages that are past their TTL become skipped dead
// letters instead of returning, so that they do not open the circuit again. A probe that a worker
// has released or snoozed is no dead letter: it waits in the queue, and can expire like any message.
func (b Broker) CloseCircuit(ctx context.Context, req CircuitRequest, recoverDead bool) (CircuitResult, error) {
	return b.setCircuit(ctx, req, "closed", recoverDead)
}

func (b Broker) setCircuit(ctx context.Context, req CircuitRequest, state string, recoverDead bool) (CircuitResult, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return CircuitResult{}, err
	}
	defer leave()
	if err := req.check(recoverDead); err != nil {
		return CircuitResult{}, err
	}
	ch, err := b.findFIFOQueue(ctx, req.Queue)
	if err != nil {
		return CircuitResult{}, err
	}
	return b.changeCircuit(ctx, ch.ID, req, state, recoverDead)
}

func (b Broker) findFIFOQueue(ctx context.Context, queue string) (core.Channel, error) {
	b.env.Channels.Forget(queue) // drop the cache entry: another broker may have recreated the queue in another mode
	ch, err := b.env.Channels.FindQueue(ctx, b.env.Pool, queue)
	if err == nil && !ch.FIFO {
		return ch, notFIFOError(queue)
	}
	return ch, err
}

const wouldExpireText = "The circuit stays open: its newest message is past its TTL, so the key would end on an older one. " +
	"Close it with renewTtl to deliver all, or with letExpire to accept that."

const setCircuitSQL = `-- commands.setCircuit
select c.changed, c.messages, c.remaining, c.expired, c.skipped, c.warning, c.would_expire
from leat_core.set_circuit($1, $2, $3, $4, nullif($5, ''), $6, $7, $8, $9) c`

func (b Broker) changeCircuit(ctx context.Context, queue domain.ChannelID, req CircuitRequest, state string, recoverDead bool) (result CircuitResult, err error) {
	var wouldExpire bool
	args := []any{req.Queue, req.RoutingKey, state, recoverDead, req.Actor, !req.ReplaySkipped, req.RenewTTL, req.LetExpire, req.openedBefore}
	err = stmt.QueryRow(ctx, b.env.Pool, setCircuitSQL, args,
		&result.Changed, &result.Messages, &result.Remaining, &result.Expired, &result.Skipped, &result.Warning, &wouldExpire)
	if err == nil && wouldExpire {
		return CircuitResult{}, domain.NewError(domain.WouldExpire, "%s To deliver none, set recover to false.", wouldExpireText)
	}
	if core.IsGone(err) {
		b.env.Channels.Forget(req.Queue)
	}
	if recoverDead && result.Messages > 0 {
		b.env.Notifier.Committed(queue)
	}
	return result, err
}

func (r CircuitRequest) check(recoverDead bool) error {
	var f check.Faults
	f.Label("actor", r.Actor)
	f.Key(-1, "routingKey", r.RoutingKey)
	if r.RenewTTL && !recoverDead {
		f.Invalid(-1, "renewTtl", "needs recover")
	}
	return f.Err()
}

func notFIFOError(queue string) *domain.Error {
	e := domain.NewError(domain.InvalidField, "Queue %.300q is not FIFO, so it has no circuits.", queue)
	e.Field = "name"
	return e
}

// CloseCircuitsRequest closes circuits of a FIFO queue: a page of them, unless RoutingKeys or AllPages is set.
type CloseCircuitsRequest struct {
	Queue         string
	Actor         string
	Recover       bool   // whether to recover the dead letters of their keys
	ReplaySkipped bool   // as in CircuitRequest
	RenewTTL      bool   // as in CircuitRequest
	LetExpire     bool   // as in CircuitRequest
	Cursor        string // NextCursor of the previous page
	Limit         int    // most circuits of the page, up to 1000; default 100

	RoutingKeys []string // only these circuits, up to 1000; nil: any
	AllPages    bool     // all circuits from Cursor on
	DryRun      bool     // count what closing the same circuits would do, and change nothing
	// OpenedBefore leaves alone the circuits that a failure or a user has opened at this time or later. Default: no bound.
	OpenedBefore *time.Time
	// Progress gets the result so far after each circuit. Default: none.
	Progress func(CloseCircuitsResult)
}

// CloseCircuitsResult adds up the CircuitResult of each circuit of a page.
type CloseCircuitsResult struct {
	Closed     int64
	Busy       int64 // circuits that stay as they were, because an open transaction holds their key
	Messages   int64
	Expired    int64
	Skipped    int64
	Remaining  int64
	NextCursor string // "" on the last page
	Warning    string

	WouldExpire int64 // circuits that stay as they were, because their key would end on an older message

	NextExpiryAt *time.Time // only in a dry run: when the TTL of the next held message ends
	CountedAt    *time.Time // only in a dry run: it has counted no circuit that was opened later
}

const (
	defaultCircuitsPage  = 100
	maxCircuitsPage      = 1000
	circuitsPageTime     = 2 * time.Second // a page ends early after this time, because its keys may be busy or have long backlogs
	circuitsCursorPrefix = "key."
)

const blockedKeysSQL = `-- commands.blockedKeys
select leat_core.blocked_keys($1, $2, $3)`

// CloseCircuits closes a page of a queue's circuits as CloseCircuit does, each in its own transaction. The pages follow the
// order of the keys, so a circuit that opens again meanwhile is not closed twice. With an error, the result counts what is done.
func (b Broker) CloseCircuits(ctx context.Context, req CloseCircuitsRequest) (result CloseCircuitsResult, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return result, err
	}
	defer leave()
	circuit, err := req.firstCircuit()
	if err != nil {
		return result, err
	}
	ch, err := b.findFIFOQueue(ctx, req.Queue)
	if err != nil {
		return result, err
	}
	if req.DryRun {
		if result.CountedAt, err = b.timeUpTo(ctx, req.OpenedBefore); err != nil {
			return result, err
		}
	}
	keys, err := b.keysToClose(ctx, ch.ID, &req, circuit.RoutingKey)
	if err != nil {
		return result, err
	}
	if limit := req.pageSize(); limit != 0 && len(keys) > limit {
		keys, result.NextCursor = keys[:limit], circuitsCursorAt(keys[limit])
	}
	if req.DryRun {
		err := b.previewClose(ctx, ch.ID, &req, keys, &result)
		return result, err
	}
	began := time.Now()
	for _, key := range keys {
		if err := b.checkRunning(ctx); err != nil {
			return result, err
		}
		if req.pageSize() != 0 && time.Since(began) > circuitsPageTime {
			result.NextCursor = circuitsCursorAt(key)
			break
		}
		circuit.RoutingKey = key
		closed, err := b.changeCircuit(ctx, ch.ID, circuit, "closed", req.Recover)
		switch {
		case errors.Is(err, &domain.Error{Code: domain.Busy}):
			result.Busy++
		case errors.Is(err, &domain.Error{Code: domain.WouldExpire}):
			result.WouldExpire++
		case err != nil:
			return result, err
		case closed.Changed:
			result.Closed++
			result.Messages += closed.Messages
			result.Expired += closed.Expired
			result.Skipped += closed.Skipped
			result.Remaining += closed.Remaining
			result.Warning = cmp.Or(result.Warning, closed.Warning)
		}
		if req.Progress != nil {
			req.Progress(result)
		}
	}
	return result, nil
}

func circuitsCursorAt(key string) string {
	return circuitsCursorPrefix + base64.RawURLEncoding.EncodeToString([]byte(key))
}

// pageSize is 0 if the request has no pages.
func (r CloseCircuitsRequest) pageSize() int {
	if r.AllPages || r.RoutingKeys != nil {
		return 0
	}
	return cmp.Or(r.Limit, defaultCircuitsPage)
}

// keysToClose returns the keys of a request, and the first one of the next page if there is one.
func (b Broker) keysToClose(ctx context.Context, queue domain.ChannelID, req *CloseCircuitsRequest, first string) (keys []string, err error) {
	if req.RoutingKeys != nil {
		return slices.Compact(slices.Sorted(slices.Values(req.RoutingKeys))), nil
	}
	var most *int
	if size := req.pageSize(); size != 0 {
		most = new(size + 1)
	}
	err = stmt.QueryRow(ctx, b.env.Pool, blockedKeysSQL, []any{queue, first, most}, &keys)
	return keys, err
}

const countBehindSQL = `-- commands.countBehind
select d.* from leat_core.count_dead($1, null, keys => coalesce($2::text[], '{}'), except_skipped => $3, opened_before => $4) d
where d.open and not d.too_new`

// previewClose adds to result what closing the circuits of some keys would do.
func (b Broker) previewClose(ctx context.Context, queue domain.ChannelID, req *CloseCircuitsRequest, keys []string, result *CloseCircuitsResult) error {
	counts, err := b.readDeadCounts(ctx, countBehindSQL, queue, keys, !req.ReplaySkipped, result.CountedAt)
	for i, c := range counts {
		refused := c.EndsOnOlder && req.Recover && !req.RenewTTL && !req.LetExpire
		switch {
		case i > 0 && c.RoutingKey == counts[i-1].RoutingKey:
		case refused:
			result.WouldExpire++
		default:
			result.Closed++
		}
		result.NextExpiryAt = earlier(result.NextExpiryAt, c.NextExpiryAt)
		switch {
		case refused:
		case !req.Recover || !c.isBlocked() && !req.ReplaySkipped:
			result.Remaining += c.Size
		case c.Expires && !req.RenewTTL:
			result.Expired += c.Size
		default:
			result.Messages += c.Size
			if !c.isBlocked() {
				result.Skipped += c.Size
			}
		}
	}
	return err
}

// firstCircuit checks the request, and returns the one for the key at which its page begins.
func (r CloseCircuitsRequest) firstCircuit() (CircuitRequest, error) {
	var f check.Faults
	encoded, found := strings.CutPrefix(r.Cursor, circuitsCursorPrefix)
	key, err := base64.RawURLEncoding.DecodeString(encoded)
	if r.Cursor != "" && (!found || err != nil || !check.Storable(string(key))) {
		f.Invalid(-1, "cursor", "must be the nextCursor of an earlier page")
	}
	if r.Limit < 0 || r.Limit > maxCircuitsPage {
		f.Invalid(-1, "limit", "must be from 1 to %d", maxCircuitsPage)
	}
	if r.Limit != 0 && r.pageSize() == 0 {
		f.Invalid(-1, "limit", "cannot be combined with routingKeys or allPages")
	}
	switch {
	case r.RoutingKeys == nil:
	case len(r.RoutingKeys) == 0 || len(r.RoutingKeys) > maxCircuitsPage:
		f.Invalid(-1, "routingKeys", "must be 1 to %d keys", maxCircuitsPage)
	case r.Cursor != "" || r.AllPages:
		f.Invalid(-1, "routingKeys", "cannot be combined with cursor or allPages")
	}
	for i, key := range r.RoutingKeys {
		f.Key(i, "routingKeys", key)
	}
	first := CircuitRequest{
		Queue: r.Queue, RoutingKey: string(key), Actor: r.Actor, ReplaySkipped: r.ReplaySkipped, RenewTTL: r.RenewTTL, LetExpire: r.LetExpire,
		openedBefore: r.OpenedBefore,
	}
	return first, cmp.Or(f.Err(), first.check(r.Recover))
}
