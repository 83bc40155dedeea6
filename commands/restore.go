package commands

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// RestoreRequest selects messages that were removed from a queue. Exactly one of Events and IDs is set.
type RestoreRequest struct {
	Queue  string
	Actor  string            // for the log; "" when not known
	Events []domain.Position // message.purged events of the queue, or of a deleted one with its name
	IDs    []domain.MessageID
	Repeat bool // also restore those that a restore or a republish has copied into the queue before
	DryRun bool // count messages, and write nothing
	// Progress gets the result so far after each transaction. Default: none.
	Progress func(RestoreResult)
}

// RestoreResult says what became of the selected messages.
type RestoreResult struct {
	Selected       int64
	Restored       int64
	CircuitOpen    int64  // those of Restored that an open circuit now holds as dead letters
	RestoredBefore int64  // left out, unless Repeat is set
	Waiting        int64  // left out, because they or a copy are in the queue
	Superseded     int64  // left out, because a later copy is selected too
	Gone           int64  // left out, because the log lacks their payload
	QueueFull      int64  // left out, because the queue evicts and has no room
	Full           string // in a dry run: as in RepublishDestination
}

const (
	maxRestoreEvents = 1000
	// restoreRoomTimeout is short, because the result says what remains, and repeating the restore takes exactly that.
	restoreRoomTimeout = time.Second
)

// Restore undoes a purge or a cancellation of any size. It republishes the messages into their queue, in their order and
// without following its links. A queue that evicts gets only as many as its consumers make room for. After an error, or
// to restore those that found no room, call it again: it leaves out what is done.
func (b Broker) Restore(ctx context.Context, req RestoreRequest) (RestoreResult, error) {
	batches, result, err := b.planRestore(ctx, &req)
	if err != nil {
		return result, err
	}
	var added RepublishDestination
	for i, ids := range batches {
		republish := RepublishRequest{
			Source: req.Queue, Target: req.Queue, Actor: req.Actor, IDs: ids, SkipLinks: new(true), DryRun: req.DryRun, roomTimeout: restoreRoomTimeout,
		}
		if req.Progress != nil {
			republish.Progress = func(r eventstore.Republish) { req.Progress(result.plus(&r)) }
		}
		done, err := b.Republish(ctx, republish)
		result = result.plus(&done)
		if errors.Is(err, &domain.Error{Code: domain.QueueFull}) {
			result.QueueFull = int64(len(slices.Concat(batches[i:]...))) - done.Messages - done.Waiting - done.Superseded - done.Gone
			return result, nil
		}
		if err != nil {
			return result, err
		}
		added.Copies += done.Messages
		added.Bytes += done.Bytes
	}
	if req.DryRun {
		err = stmt.QueryRow(ctx, b.env.Pool, restoreFitsSQL, []any{map[string]RepublishDestination{req.Queue: added}}, &result.Full)
	}
	return result, err
}

const restoreFitsSQL = `-- commands.restoreFits
select coalesce((select case when f.evicts then 'wait' else 'reject' end from leat_core.fill_levels($1) f where f.level > 1), '')`

func (r RestoreResult) plus(done *eventstore.Republish) RestoreResult {
	r.Restored += done.Messages
	r.CircuitOpen += done.Dead
	r.Waiting += done.Waiting
	r.Superseded += done.Superseded
	r.Gone += done.Gone
	return r
}

const planRestoreSQL = `-- commands.planRestore
select p.ids, p.gone, p.before from leat_core.plan_restore($1, $2, $3, $4) p`

// planRestore returns the IDs of each republish, and counts the messages that none of them gets.
func (b Broker) planRestore(ctx context.Context, req *RestoreRequest) (batches [][]domain.MessageID, result RestoreResult, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return nil, result, err
	}
	defer leave()
	if err := req.check(); err != nil {
		return nil, result, err
	}
	read := func(rows pgx.Rows) error {
		var (
			ids          []domain.MessageID
			gone, before int64
		)
		_, err := pgx.ForEachRow(rows, []any{&ids, &gone, &before}, func() error {
			batches = slices.AppendSeq(batches, slices.Chunk(slices.Clone(ids), maxRepublishIDs))
			result.Selected += int64(len(ids)) + gone
			if !req.Repeat {
				result.Selected += before
			}
			result.Gone += gone
			result.RestoredBefore += before
			return nil
		})
		return err
	}
	err = stmt.Run(ctx, b.env.Pool, stmt.Statement{SQL: planRestoreSQL, Args: []any{req.Queue, req.Events, req.IDs, req.Repeat}, Read: read})
	return batches, result, err
}

func (r *RestoreRequest) check() error {
	var f check.Faults
	f.Name("name", r.Queue)
	f.Label("actor", r.Actor)
	switch {
	case (len(r.Events) > 0) == (len(r.IDs) > 0):
		return domain.NewError(domain.InvalidRequest, "The request must select messages by either events or ids.")
	case len(r.Events) > maxRestoreEvents:
		f.Invalid(-1, "events", "must be at most %d positions", maxRestoreEvents)
	case len(r.IDs) > 0:
		if err := checkSelection(&f, r.IDs, false, false); err != nil {
			return err
		}
	}
	return f.Err()
}
