package commands

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// DeadLetters selects dead letters of a queue. Exactly one of IDs, Filter and All is set.
type DeadLetters struct {
	Queue  string
	Actor  string // for the log; "" when not known
	IDs    []domain.MessageID
	Filter *DeadLettersFilter
	All    bool
	DryRun bool // count the dead letters, and change nothing
	// Progress gets the result so far after each transaction. Default: none.
	Progress func(DeadLettersResult)
}

// DeadLettersFilter selects dead letters that match each field that is set.
type DeadLettersFilter struct {
	RoutingKey   *string // nil is any; a purge refuses ""
	WithoutKey   bool    // selects dead letters without a routing key; excludes RoutingKey
	Reason       string  // one of eventstore.DeathReasons; "" is any
	Detail       *string // reason that the last consumer gave, or "" for none; nil is any
	ErrorClass   *string // error class that the last consumer gave, or empty for none; nil matches any
	DiedAfter    time.Time
	DiedBefore   time.Time // default: when the command starts, so that messages that fail again are not selected twice
	FromID, ToID domain.MessageID
}

// DeadLettersResult says what a command did with the selected dead letters.
type DeadLettersResult struct {
	Done        int64           // number of dead letters recovered or removed
	CircuitOpen int64           // skipped because their key's circuit is not closed
	QueueFull   int64           // skipped because a queue that evicts has no room for them
	Kept        int64           // skipped because they would reach a queue that has forwarded them, and has kept them too
	Remaining   int64           // dead letters left that match Filter or All, including the skipped ones
	Failed      []FailedMessage // failures among the messages selected by IDs
	Position    domain.Position // upper bound on the positions of the command's events
	Event       domain.Position // of a purge: its last message.purged event; 0 if it has removed nothing
	Warning     string          // set if a message recovered by ID overtakes earlier dead letters that its circuit may still deliver

	Closed    int64 // circuits that a recovery has closed
	ByClosing int64 // those of Done that these circuits have returned to the queue, whether or not they were selected
	Expired   int64 // held messages that have expired instead

	WouldExpire int64 // circuits that stay open, because their key would end on an older message

	Preview *DeadLettersPreview // set by a dry run
}

// FailedMessage is a selected message that the command could not process.
type FailedMessage struct {
	ID      domain.MessageID
	Code    domain.Code // MessageNotDead, MessageNotFound, Unroutable, QueueFull, DeadLetterKept, WouldExpire or Busy
	Message string
}

// PurgeDeadLetters removes dead letters; the log keeps them. Many dead letters take several
// transactions. After an error, call it again for the rest.
func (b Broker) PurgeDeadLetters(ctx context.Context, req DeadLetters) (DeadLettersResult, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return DeadLettersResult{}, err
	}
	defer leave()
	if err := b.checkDeadLetterRequest(&req, true); err != nil {
		return DeadLettersResult{}, err
	}
	return b.runOnDeadLetters(ctx, req, deadLetterCommand{eventKind: eventstore.MessagePurged, pageSize: b.deadLetterPageSize})
}

const settleDeadSQL = `-- commands.settleDead
select d.done, d.circuit_open, d.queue_full, d.kept, d.busy, d.remaining, coalesce(d.next, 0), pg_sequence_last_value('leat.position_seq'),
    case when $11::text = 'message.purged' then leat_core.last_purge($1, d.done) else 0 end
from leat_core.settle_dead($1, $11::text::leat.event_kind, ` + deadLetterFilterSQL + `, $10, $12, nullif($13, ''), $14, nullif($15, ''), $16) d`

const settleDeadIDsSQL = `-- commands.settleDeadIDs
select d.statuses, leat_core.check_overtaking(d.overtaken, $7), pg_sequence_last_value('leat.position_seq'),
    case when $3::text = 'message.purged' then leat_core.last_purge($1, cardinality(array_positions(d.statuses, 0::smallint))) else 0 end
from leat_core.settle_dead_ids($1, $3::text::leat.event_kind, $2, $4, nullif($5, ''), nullif($6, '')) d`

// deadLetterCommand says what to do with the selected dead letters.
type deadLetterCommand struct {
	eventKind     domain.Kind               // MessageRecovered, MessageRedriven or MessagePurged
	ttl           pgtype.Interval           // TTL of the recovered or redriven messages
	redriveTarget string                    // the channel that gets redriven messages
	overtake      bool                      // messages that are recovered by ID may pass earlier dead letters
	closeCircuits bool                      // as in RecoverRequest
	renewTTL      bool                      // as in RecoverRequest
	letExpire     bool                      // as in RecoverRequest
	openedBefore  *time.Time                // as in RecoverRequest
	pageSize      int                       // messages in one transaction
	afterCommit   func(...domain.ChannelID) // called with the queue after each commit that changed something; may be nil
}

// runOnDeadLetters runs a command on the selected dead letters.
func (b Broker) runOnDeadLetters(ctx context.Context, req DeadLetters, cmd deadLetterCommand) (DeadLettersResult, error) {
	ch, err := b.env.Channels.Find(ctx, b.env.Pool, req.Queue)
	if err != nil {
		return DeadLettersResult{}, err
	}
	work := deadLetterJob{deadLetterCommand: cmd, broker: b, ch: ch, actor: req.Actor, onProgress: req.Progress}
	result, err := work.run(ctx, req)
	if core.IsGone(err) {
		b.env.Channels.Forget(req.Queue)
		if work.ch, err = b.env.Channels.Find(ctx, b.env.Pool, req.Queue); err != nil {
			return result, err
		}
		return work.run(ctx, req)
	}
	return result, err
}

// deadLetterJob is the state of a running dead-letter command.
type deadLetterJob struct {
	deadLetterCommand
	broker     Broker
	ch         core.Channel
	actor      string
	onProgress func(DeadLettersResult)
	result     DeadLettersResult
}

func (w *deadLetterJob) run(ctx context.Context, req DeadLetters) (DeadLettersResult, error) {
	w.result = DeadLettersResult{}
	var start time.Time
	err := stmt.QueryRow(ctx, w.broker.env.Pool, databaseTimeSQL, nil, &start)
	switch {
	case err != nil:
	case req.DryRun:
		err = w.preview(ctx, req, start)
	case w.closeCircuits:
		err = w.processAndClose(ctx, req, start)
	default:
		err = w.process(ctx, req, start)
	}
	return w.result, err
}

func (w *deadLetterJob) process(ctx context.Context, req DeadLetters, start time.Time) error {
	if req.IDs != nil {
		return w.processIDs(ctx, req.IDs)
	}
	return w.processPages(ctx, req.Filter, start)
}

// How long a command retries while another transaction has locked its dead letters.
const lockRetryTimeout = 5 * time.Second

// awaitRetry backs off before the next retry. It returns false once the retry timeout has expired.
func (b Broker) awaitRetry(ctx context.Context, since time.Time, pause *time.Duration) (bool, error) {
	if time.Since(since) > lockRetryTimeout {
		return false, nil
	}
	timer := time.NewTimer(*pause)
	defer timer.Stop()
	*pause = core.BusyBackoff.Next(*pause)
	select {
	case <-timer.C:
		return true, nil
	case <-b.env.Stopping:
		return false, core.ShuttingDown()
	case <-ctx.Done():
		return false, ctx.Err()
	}
}

// checkRunning returns an error if the command has to stop before its next transaction.
func (b Broker) checkRunning(ctx context.Context) error {
	select {
	case <-b.env.Stopping:
		return core.ShuttingDown()
	default:
		return ctx.Err()
	}
}

const databaseTimeSQL = `-- commands.databaseTime
select clock_timestamp()`

// timeUpTo returns the time of the database, or bound if that is given and earlier.
func (b Broker) timeUpTo(ctx context.Context, bound *time.Time) (now *time.Time, err error) {
	err = stmt.QueryRow(ctx, b.env.Pool, databaseTimeSQL, nil, &now)
	return earlier(now, bound), err
}

// processPages runs the command on the selected dead letters that died before start, page by page. It starts again
// while other transactions hold some of them.
func (w *deadLetterJob) processPages(ctx context.Context, f *DeadLettersFilter, start time.Time) error {
	filter := f.args(start)
	for begin, pause := time.Now(), core.BusyBackoff.Min; ; {
		busy, err := w.runPass(ctx, filter)
		if err != nil {
			return err
		}
		if busy == 0 {
			return nil
		}
		if more, err := w.broker.awaitRetry(ctx, begin, &pause); err != nil || !more {
			return err
		}
	}
}

// runPass makes one pass over the selected dead letters, page by page. busy counts those locked by other transactions.
func (w *deadLetterJob) runPass(ctx context.Context, filter []any) (busy int64, err error) {
	w.result.CircuitOpen = 0
	w.result.QueueFull = 0
	w.result.Kept = 0
	w.result.Remaining = 0
	for after := int64(0); ; {
		if err := w.broker.checkRunning(ctx); err != nil {
			return 0, err
		}
		var done, open, full, kept, others, remaining, next int64
		var event domain.Position
		args := slices.Concat([]any{w.ch.ID}, filter, []any{after, string(w.eventKind), w.ttl, w.actor, w.pageSize, w.redriveTarget, w.passesCircuits()})
		err := stmt.QueryRow(ctx, w.broker.env.Pool, settleDeadSQL, args, &done, &open, &full, &kept, &others, &remaining, &next, &w.result.Position, &event)
		if err != nil {
			return 0, err
		}
		w.result.Event = cmp.Or(event, w.result.Event)
		w.result.Done += done
		w.result.CircuitOpen += open
		w.result.QueueFull += full
		w.result.Kept += kept
		w.result.Remaining += remaining
		busy += others
		w.reportProgress(done)
		if next == 0 {
			return busy, nil
		}
		after = next
	}
}

func (w *deadLetterJob) reportProgress(n int64) {
	if n > 0 && w.afterCommit != nil {
		w.afterCommit(w.ch.ID)
	}
	if w.onProgress != nil {
		w.onProgress(w.result)
	}
}

// Per-message statuses returned by leat_core.settle_dead_ids.
const (
	deadStatusDone int16 = iota
	deadStatusWrongState
	deadStatusUnknown
	deadStatusLocked
	deadStatusUnroutable
	deadStatusNoRoom
	deadStatusKept
)

// processIDs runs the command on selected ids, once for each id.
func (w *deadLetterJob) processIDs(ctx context.Context, named []domain.MessageID) error {
	left := make([]int64, 0, len(named))
	seen := make(map[domain.MessageID]bool, len(named))
	for _, id := range named {
		if !seen[id] {
			seen[id] = true
			left = append(left, int64(id))
		}
	}
	for begin, pause := time.Now(), core.BusyBackoff.Min; ; {
		busy, err := w.processIDsOnce(ctx, left)
		if err != nil {
			return err
		}
		if len(busy) == 0 {
			return nil
		}
		more, err := w.broker.awaitRetry(ctx, begin, &pause)
		if err != nil {
			return err
		}
		if !more {
			for _, id := range busy {
				w.recordFailure(id, domain.Busy, "Another transaction holds the message, its key, or the queue to which it would go.")
			}
			return nil
		}
		left = busy
	}
}

// processIDsOnce runs the command on messages once. busy are the messages that other transactions
// hold.
func (w *deadLetterJob) processIDsOnce(ctx context.Context, ids []int64) (busy []int64, err error) {
	var statuses []int16
	var warning string
	var event domain.Position
	args := []any{w.ch.ID, ids, string(w.eventKind), w.ttl, w.actor, w.redriveTarget, w.overtake}
	if err := stmt.QueryRow(ctx, w.broker.env.Pool, settleDeadIDsSQL, args, &statuses, &warning, &w.result.Position, &event); err != nil {
		return nil, err
	}
	w.result.Event = cmp.Or(event, w.result.Event)
	w.result.Warning = cmp.Or(w.result.Warning, warning)
	before := w.result.Done
	for i, s := range statuses {
		switch s {
		case deadStatusDone:
			w.result.Done++
		case deadStatusWrongState:
			w.recordFailure(ids[i], domain.MessageNotDead, "The message is not among the dead letters.")
		case deadStatusUnknown:
			w.recordFailure(ids[i], domain.MessageNotFound, "There is no such message in this queue.")
		case deadStatusUnroutable:
			w.recordFailure(ids[i], domain.Unroutable, "No link of the target channel takes the message.")
		case deadStatusNoRoom:
			w.recordFailure(ids[i], domain.QueueFull, "The queue to which it would go is full, and would evict messages. Try again when consumers have made room.")
		case deadStatusKept:
			w.recordFailure(ids[i], domain.DeadLetterKept, "The queue that has forwarded it has kept the dead letter, so it would run twice. Recover it there.")
		case deadStatusLocked:
			busy = append(busy, ids[i])
		}
	}
	w.reportProgress(w.result.Done - before)
	return busy, nil
}

func (w *deadLetterJob) recordFailure(id int64, code domain.Code, message string) {
	w.result.Failed = append(w.result.Failed, FailedMessage{ID: domain.MessageID(id), Code: code, Message: message})
}

// deadLetterFilterSQL is an SQL expression that builds a leat.dead_filter value from the query parameters $2 to $9.
const deadLetterFilterSQL = `row($2::text, $3::text, $4::text, $5::text, $6::timestamptz, $7::timestamptz,
    nullif(int8multirange(int8range($8::bigint, null)) * int8multirange(int8range(null, $9::bigint, '[]')), '{(,)}'))::leat.dead_filter`

// args returns the query parameters for deadLetterFilterSQL. They exclude messages that were dead-lettered at or after the
// given start time.
func (f *DeadLettersFilter) args(start time.Time) []any {
	if f == nil {
		f = &DeadLettersFilter{}
	}
	before := f.DiedBefore
	if before.IsZero() || start.Before(before) {
		before = start
	}
	return []any{
		f.RoutingKey,
		pgtype.Text{String: f.Reason, Valid: f.Reason != ""},
		f.Detail, f.ErrorClass,
		stmt.Time(f.DiedAfter), stmt.Time(before),
		pgtype.Int8{Int64: int64(f.FromID), Valid: f.FromID != 0},
		pgtype.Int8{Int64: int64(f.ToID), Valid: f.ToID != 0},
	}
}

// checkDeadLetterRequest validates a selection, and normalizes WithoutKey to an empty RoutingKey. removes is true for a purge.
func (b Broker) checkDeadLetterRequest(req *DeadLetters, removes bool) error {
	var f check.Faults
	f.Label("actor", req.Actor)
	if err := checkSelection(&f, req.IDs, req.Filter != nil, req.All); err != nil {
		return err
	}
	if req.Filter != nil {
		req.Filter = new(*req.Filter) // copy, to leave the caller's filter unchanged
		req.Filter.check(&f, removes)
	}
	return f.Err()
}

// checkSelection checks that a request selects in exactly one way. It adds the faults of single IDs to f.
func checkSelection(f *check.Faults, ids []domain.MessageID, filtered, all bool) error {
	ways := 0
	for _, given := range []bool{ids != nil, filtered, all} {
		if given {
			ways++
		}
	}
	switch {
	case ways != 1:
		return domain.NewError(domain.InvalidRequest, "The request must select dead letters by one of ids, filter and all; it has %d of them.", ways)
	case ids != nil && len(ids) == 0:
		return domain.NewError(domain.BatchEmpty, "The request holds no ids.")
	case len(ids) > check.MaxMessageIDs:
		return domain.NewError(domain.BatchTooLarge,
			"The request holds %d ids, more than %d.", len(ids), check.MaxMessageIDs)
	}
	for i, id := range ids {
		if id <= 0 {
			f.Invalid(i, "ids", "must be greater than 0")
		}
	}
	return nil
}

func (f *DeadLettersFilter) check(all *check.Faults, removes bool) {
	if *f == (DeadLettersFilter{}) {
		all.Invalid(-1, "filter", "is empty: to select all dead letters, use all")
	}
	f.RoutingKey = all.KeySelector("filter.", f.RoutingKey, f.WithoutKey, removes)
	checkCause(all, f.Reason, f.Detail, f.ErrorClass)
	if f.FromID < 0 {
		all.Invalid(-1, "filter.fromId", "must be greater than 0")
	}
	checkToID(all, "filter.toId", f.ToID)
}

// checkCause checks the fields by which a filter selects the cause of a death.
func checkCause(all *check.Faults, reason string, detail, errorClass *string) {
	if reason != "" && !eventstore.IsDeathReason(reason) {
		all.Invalid(-1, "filter.reason", "must be one of %s", strings.Join(eventstore.DeathReasons(), ", "))
	}
	for field, text := range map[string]*string{"filter.detail": detail, "filter.errorClass": errorClass} {
		if text != nil {
			all.Text(-1, field, *text, check.MaxReason)
		}
	}
}
