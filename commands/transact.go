package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/core"
	"leat/commands/internal/publish"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// Transaction is a set of publishes, acks and commits that is applied atomically.
type Transaction struct {
	Publish []PublishRequest // Partial is ignored
	Ack     []SettleRequest
	Commit  []PointCommit
	Cancel  []CancelRequest // runs before the publishes, so that they can replace the cancelled messages
	// A transaction that acks or commits exactly one message makes it the cause of the messages without CausedBy.
	// NoAutoCause switches that off.
	NoAutoCause bool
	// Disjoint refuses the transaction if messages to two of its channels may reach the same one. A caller that has grouped its
	// messages by channel so makes sure that no consumer sees them out of order.
	Disjoint bool
}

// TransactionResult is the outcome of a Transaction.
type TransactionResult struct {
	Duplicate bool            // all acks and commits were done before, so nothing was published
	Publish   []PublishResult // in the order of the request; nil for a duplicate
	Cancel    []Removal       // likewise; InFlight is not counted for a queue to which the transaction publishes
}

// Transact runs a transaction. The Field of an error begins with its part, such as publish[0].
//
// The inputs of a transaction, its receipts and offsets, can be consumed only once. So they identify it: if all of
// them were consumed before, the transaction is a duplicate and publishes nothing. A transaction without acks and
// commits is idempotent if its messages have a DedupID. A retry does not cancel the key of a duplicate message. Any other
// transaction that would cancel a message and duplicate it fails with dedup_conflict.
//
// Concurrent transactions share a commit, but each succeeds or fails on its own. If ctx ends, the outcome is unknown.
func (b Broker) Transact(ctx context.Context, t Transaction) (result TransactionResult, err error) {
	switch parts := len(t.Publish) + len(t.Ack) + len(t.Commit) + len(t.Cancel); {
	case parts == 0:
		return result, domain.NewError(domain.BatchEmpty, "The transaction has no publish, ack, commit or cancel.")
	case parts == 1 && len(t.Publish) == 1: // a lone publish can share a group commit
		published, err := b.publisher.Publish(ctx, allOrNothing(t.Publish[0]))
		return TransactionResult{Publish: []PublishResult{published}}, withFieldPrefix("publish", 0, err)
	}
	leave, err := b.env.Enter()
	if err != nil {
		return result, err
	}
	defer leave()
	queues := make([]domain.ChannelID, len(t.Cancel))
	for i, req := range t.Cancel {
		if queues[i], err = b.checkCancel(ctx, req); err != nil {
			return result, withFieldPrefix("cancel", i, err)
		}
	}
	staged := make([]*publish.Staged, 0, len(t.Publish))
	defer func() {
		for _, s := range staged {
			s.Finish(err)
		}
		for i, cancelled := range result.Cancel {
			if cancelled.Removed > 0 { // wake polls, which may have skipped other messages in the rows that the cancel locked
				b.env.Notifier.Committed(queues[i])
			}
		}
	}()
	for i, req := range t.Publish {
		s, err := b.publisher.Stage(ctx, allOrNothing(req))
		if err != nil {
			return result, withFieldPrefix("publish", i, err)
		}
		staged = append(staged, s)
	}
	if err := b.arrangePublishes(ctx, t, staged); err != nil {
		return result, err
	}
	if m := b.asGroupMember(ctx, t, staged); m != nil {
		if err := b.transactionGroups.Submit(ctx, m); err != nil {
			return result, err
		} else if m.err != nil {
			return result, m.err
		} else if m.committed {
			return TransactionResult{Publish: m.published}, nil
		}
	}
	return b.transactAlone(ctx, t, staged)
}

// arrangePublishes keeps the order of an outbox's messages wherever links bring them together, and checks t.Disjoint.
func (b Broker) arrangePublishes(ctx context.Context, t Transaction, staged []*publish.Staged) error {
	fromOutbox := func(req PublishRequest) bool { return len(req.Messages) > 0 && !req.Messages[0].CalledAt.IsZero() }
	if !t.Disjoint && !slices.ContainsFunc(t.Publish, fromOutbox) {
		return nil
	}
	meet, err := b.publisher.Arrange(ctx, staged)
	if meet && t.Disjoint {
		return notDisjointError()
	}
	return err
}

// recheckDisjoint follows the writes, which may have followed a link that was declared after arrangePublishes.
func recheckDisjoint(ctx context.Context, tx pgx.Tx, staged []*publish.Staged) error {
	meet, err := publish.Meet(ctx, tx, staged)
	if meet {
		return notDisjointError()
	}
	return err
}

func notDisjointError() error {
	return &domain.Error{Code: domain.InvalidField, Index: -1, Field: "disjoint", Message: "does not hold, because links bring these channels together"}
}

// transactAlone runs a transaction step by step, with a commit of its own. It waits for locks as long as a publish does.
func (b Broker) transactAlone(ctx context.Context, t Transaction, staged []*publish.Staged) (TransactionResult, error) {
	for deadline := time.Now().Add(b.maxPublishLockWait); ; {
		result, err := b.tryTransaction(ctx, t, staged)
		if !errors.Is(err, &domain.Error{Code: domain.Busy}) || time.Now().After(deadline) {
			return result, err
		}
		if err := b.env.Pause(ctx, 10*time.Millisecond); err != nil {
			return result, err
		}
	}
}

func allOrNothing(req PublishRequest) PublishRequest {
	req.Partial = false
	return req
}

// transactLockTimeout fires before PostgreSQL's deadlock detection. Acks take their locks before
// publishes, against the usual lock order, so this transaction should be the one that retries.
const transactLockTimeout = "500ms"

const beginTransactSQL = "begin isolation level read committed; set local lock_timeout = '" + transactLockTimeout + "'"

func (b Broker) tryTransaction(ctx context.Context, t Transaction, staged []*publish.Staged) (result TransactionResult, err error) {
	select {
	case b.transactSemaphore <- struct{}{}:
		defer func() { <-b.transactSemaphore }()
	case <-ctx.Done():
		return result, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, core.BatchTimeout)
	defer cancel()
	var in ackAndCommitOutcome
	const begin = beginTransactSQL + "; set local leat.broker_wakes = on" // no NOTIFY: Staged.Committed wakes the consumers
	err = pgx.BeginTxFunc(ctx, b.env.Pool, pgx.TxOptions{BeginQuery: begin}, func(tx pgx.Tx) (err error) {
		if in, err = b.applyAcksAndCommits(ctx, tx, t); err != nil || in.alreadyAppliedErr != nil {
			return stmt.NotExecuted(err)
		}
		cause, err := t.inferCause(ctx, tx)
		if err != nil {
			return stmt.NotExecuted(err)
		}
		if result, err = cancelAndPublish(ctx, tx, t, staged, cause); err != nil || !t.Disjoint {
			return err
		}
		return recheckDisjoint(ctx, tx, staged)
	})
	if err != nil {
		return TransactionResult{}, eventstore.FromPg(err)
	}
	for _, notify := range in.afterCommit {
		notify()
	}
	if result.Duplicate = in.alreadyAppliedErr != nil; !result.Duplicate {
		for _, s := range staged {
			s.Committed()
		}
	}
	return result, nil
}

// allDuplicates reports whether there are messages, and all of them were stored before. Unroutable ones do not count,
// because they keep no dedup ID.
func allDuplicates(staged []*publish.Staged, results []PublishResult) (repeated bool) {
	for i, result := range results {
		for _, m := range result.Messages {
			if m.Duplicate {
				repeated = true
			} else if !staged[i].IsUnroutable(&m) {
				return false
			}
		}
	}
	return repeated
}

// writePublishes writes the publishes of a transaction. If all its messages are duplicates, it ignores a version conflict
// from a request that only checks versions, because the versions matched when the messages were first stored.
func writePublishes(ctx context.Context, tx pgx.Tx, requests []PublishRequest, staged []*publish.Staged, cause domain.MessageID) ([]PublishResult, error) {
	var (
		results  = make([]PublishResult, len(staged))
		conflict error
	)
	for _, i := range lockOrder(requests, staged) {
		result, err := staged[i].Write(ctx, tx, cause)
		switch err = withFieldPrefix("publish", i, stmt.NotExecuted(err)); {
		case len(requests[i].Messages) == 0 && errors.Is(err, &domain.Error{Code: domain.VersionConflict}):
			conflict = cmp.Or(conflict, err)
		case err != nil:
			return nil, err
		}
		results[i] = result
	}
	if allDuplicates(staged, results) {
		return results, nil
	}
	return results, conflict
}

// ackAndCommitOutcome is the outcome of a transaction's acks and commits.
type ackAndCommitOutcome struct {
	newlyApplied      bool  // at least one ack or commit took effect in this transaction
	alreadyAppliedErr error // identifies an ack or commit that had already been applied
	afterCommit       []func()
}

const messageAtOffsetSQL = `-- commands.messageAtOffset
select coalesce((select m.message_id from leat.channels c, leat_core.stream_messages(c.id, $2, 1) m where c.name = $1 and c.deleted_at is null), 0)`

// inferCause returns the default cause of a valid transaction's publishes: the message that it consumes. That is 0 if it does not
// consume exactly one, or if the message is no longer in the log.
func (t *Transaction) inferCause(ctx context.Context, db stmt.Querier) (cause domain.MessageID, err error) {
	switch {
	case t.NoAutoCause || len(t.Publish) == 0 || len(t.Ack)+len(t.Commit) != 1:
	case len(t.Ack) == 1 && len(t.Ack[0].Receipts) == 1:
		receipt, err := domain.ParseReceipt(t.Ack[0].Receipts[0])
		return receipt.Message, err
	case len(t.Commit) == 1 && t.Commit[0].From == t.Commit[0].Last.Offset:
		err = stmt.QueryRow(ctx, db, messageAtOffsetSQL, []any{t.Commit[0].Stream, t.Commit[0].From}, &cause)
	}
	return cause, err
}

func (b Broker) applyAcksAndCommits(ctx context.Context, tx pgx.Tx, t Transaction) (in ackAndCommitOutcome, err error) {
	for i, req := range t.Ack {
		acked, committed, err := b.deliverer.AckIn(ctx, tx, req)
		if err != nil {
			return in, withFieldPrefix("ack", i, err)
		}
		if len(acked.Failed) > 0 {
			f := acked.Failed[0]
			return in, withFieldPrefix("ack", i, domain.NewError(f.Code, "Receipt %s: %s", f.Receipt, f.Message))
		}
		if acked.AlreadySettled > 0 {
			in.alreadyAppliedErr = withFieldPrefix("ack", i, domain.NewError(domain.AlreadySettled, "Some of the messages were acknowledged before."))
		}
		in.newlyApplied = in.newlyApplied || acked.Settled > 0
		in.afterCommit = append(in.afterCommit, committed)
	}
	for i, c := range t.Commit {
		var moved bool
		if err = c.check(); err == nil {
			err = stmt.Run(ctx, tx, c.advanceStatement(&moved))
		}
		if err != nil {
			return in, withFieldPrefix("commit", i, err)
		}
		if !moved {
			in.alreadyAppliedErr = withFieldPrefix("commit", i, domain.NewError(domain.PointMoved, "The offsets were committed before."))
		}
		in.newlyApplied = in.newlyApplied || moved
	}
	if in.newlyApplied {
		return in, in.alreadyAppliedErr
	}
	return in, nil
}

// lockOrder returns the indexes of the publishes sorted by channel, to avoid deadlocks. If they have to keep the
// request's order, a deadlock leads to a retry.
func lockOrder(requests []PublishRequest, staged []*publish.Staged) []int {
	order := make([]int, len(requests))
	for i := range order {
		order[i] = i
	}
	if publish.KeepsOrder(staged) {
		return order
	}
	slices.SortStableFunc(order, func(i, j int) int { return cmp.Compare(requests[i].Channel, requests[j].Channel) })
	return order
}

// withFieldPrefix prefixes an error's field names with the part of the transaction, such as publish[0].
func withFieldPrefix(list string, i int, err error) error {
	e, ok := errors.AsType[*domain.Error](err)
	if !ok {
		return err
	}
	path := func(field string) string { return strings.TrimSuffix(fmt.Sprintf("%s[%d].%s", list, i, field), ".") }
	named := *e
	named.Field = path(e.Field)
	named.Errors = slices.Clone(e.Errors)
	for n := range named.Errors {
		named.Errors[n].Field = path(named.Errors[n].Field)
	}
	return &named
}
