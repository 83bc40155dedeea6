package commands

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/pgtype/zeronull"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/publish"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
)

// RepublishRequest selects a channel's past messages to publish again. The range can be limited by positions, times and
// stream offsets. Unset fields do not limit it.
type RepublishRequest struct {
	Source string // may be a deleted channel
	Target string // may be the source
	Actor  string // for the log; "" when not known

	From, To             domain.Position    // positions of the messages' events, both inclusive; 0: unbounded
	FromOffset, ToOffset *domain.Offset     // stream offsets, both inclusive
	Since, Until         time.Time          // Since is inclusive, Until is exclusive
	Pattern              eventstore.Pattern // routing key pattern
	Rate                 int                // messages per second; 0: no limit

	// AckedBy selects the messages of a queue that were acked by this user or client, where * is any text. Positions and
	// times are then those of the acks.
	AckedBy string
	IDs     []domain.MessageID // up to 50,000 messages of the source; nil does not limit the range, and an empty list selects none

	// These three default to true for a recall of a queue into itself, and otherwise to false. IDs of which no consumer has
	// acked or discarded any undo a purge, for which only SkipLinks does.
	Again        *bool // mark the copies with the header leat-recall, so that inboxes process them again
	SkipLinks    *bool // keep the copies in the target, so that they follow none of its links
	SkipRecalled *bool // leave out the messages that an earlier recall with Again has run again in the target

	// Newer says what a recall of a FIFO queue into itself does with the newer messages of the selected keys: NewerInclude or
	// NewerSkip. If there are any, it has no default, except in a dry run.
	Newer string

	DryRun bool // count messages, and write nothing
	// Selected gets each page of a dry run: the ids of all its messages, and a description of those that are among the first
	// Describe messages of the dry run. An error ends the dry run. Default: none.
	Selected func(ids []domain.MessageID, described []SelectedMessage) error
	Describe int
	// Reached gets, at the end of a dry run, the channels that would get copies, by name. Default: none.
	Reached func(map[string]RepublishDestination)
	// Wait is how long to wait for open transactions that may still publish into the range
	// of a queue. After that the error is Busy, and names the session. Default: 5 seconds.
	// It is also how long a recall waits for room, before the error is QueueFull. Default: 30 seconds.
	Wait time.Duration
	// Progress gets the state at the start and after each transaction, and while the republish waits. Default: none.
	Progress func(eventstore.Republish)

	roomTimeout time.Duration // replaces Wait as the time to wait for room
}

// The values of RepublishRequest.Newer.
const (
	NewerInclude = "include" // run them again too, in order
	NewerSkip    = "skip"    // run only the selection
)

// SelectedMessage is a message that a dry run would republish.
type SelectedMessage struct {
	ID         domain.MessageID
	RoutingKey string
	AckedBy    string     // only if the request has AckedBy
	AckedAt    *time.Time // likewise
	Recalled   bool       // it was recalled before
	Newer      bool       // it is copied because it follows a selected message of its key
}

// RepublishDestination is what a dry run would put into one channel.
type RepublishDestination struct {
	Copies  int64 `json:"copies"`
	Bytes   int64 `json:"bytes"`
	Waiting int64 `json:"waiting"` // copies along links that a recall leaves out, because the message waits here
	// Full is "" unless the copies of a recall exceed the queue's limit. It is "wait" if the queue evicts, so that the recall
	// waits for room, and "reject" if the copies take it over its limit, so that it rejects publishes for a while.
	Full string `json:"full"`
}

// ResumeRequest continues a republish that has not finished.
type ResumeRequest struct {
	ID       domain.Position
	Actor    string
	Progress func(eventstore.Republish) // called with the state at the start, after each transaction, and while it waits
}

// republishState extends eventstore.Republish with fields that only the commands need.
type republishState struct {
	eventstore.Republish
	generation  int             // incremented by each resume; a caller with an older number is refused
	endPosition domain.Position // where the range ends; 0 for a stream, whose offsets have no gaps
	isRecall    bool
	inOrder     bool  // it follows the order of its FIFO queue, and afterID is the last place that is done
	next        int64 // the cursor, as in leat.republishes
	afterID     domain.MessageID
	rowText     string // row of leat.republishes, as text
}

const republishColumns = eventstore.RepublishColumns + `,
       coalesce(r.acked_by, ''),
       r.again is true,
       r.skip_links is true,
       r.gone_until,
       r.skip_recalled is true,
       coalesce(r.waiting, 0),
       coalesce(r.superseded, 0),
       coalesce(r.recalled, 0),
       coalesce(r.newer, ''),
       coalesce(r.newer_messages, 0),
       leat_core.is_recall(r),
       r.in_order is true,
       r.next,
       r.after_id,
       r.run,
       case when r.by_offset then 0 else r.last end,
       r::text`

func (r *republishState) scanTargets() []any {
	return append(r.Columns(), &r.AckedBy, &r.Again, &r.SkipLinks, (*zeronull.Timestamptz)(&r.GoneUntil), &r.SkipRecalled,
		&r.Waiting, &r.Superseded, &r.Recalled, &r.Newer, &r.NewerMessages,
		&r.isRecall, &r.inOrder, &r.next, &r.afterID, &r.generation, &r.endPosition, &r.rowText)
}

const planRepublishSQL = `-- commands.planRepublish
select ` + republishColumns + `
from leat_core.plan_republish($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, nullif($11, ''), nullif($12, ''), $13, $14, $15, $16,
    nullif($17, '')) r`

const startRepublishSQL = `-- commands.startRepublish
select ` + republishColumns + `
from leat_core.begin_republish($1::text::leat.republishes, nullif($2, ''), $3) r`

const resumeRepublishSQL = `-- commands.resumeRepublish
select ` + republishColumns + `,
       (select leat_core.cause_ids(e.data -> 'ids') from leat_core.event(o.id) e)
from leat.republishes o
cross join lateral leat_core.begin_republish(o, nullif($2, '')) r
where o.id = $1`

const republishPageSQL = `-- commands.republish
select ` + republishColumns + `,
       coalesce(p.seen, 0),
       p.queued,
       p.destinations,
       p.selected,
       p.described
from leat_core.republish($1::text::leat.republishes, nullif($2, ''), $3, $4, $5, $6, $7, $8, $9, $10, $11) p
cross join lateral unnest(array[p.r]) r`

// maxRepublishIDs is the maximum length of RepublishRequest.IDs. They are stored in one event, and no list in an HTTP
// request may be longer.
const maxRepublishIDs = 50_000

// maxOpenTransactionWait is the maximum of RepublishRequest.Wait.
const maxOpenTransactionWait = time.Hour

// Page sizes, intervals and timeouts of a republish.
const (
	republishPageSize         = 5000
	dryRunPageSize            = 20_000                 // larger, because a dry run holds no locks
	republishPause            = 100 * time.Millisecond // time between two pages at a limited rate; longer if one message takes longer
	republishLockRetryTimeout = time.Minute            // how long a page retries while another transaction holds its locks
	recallRoomTimeout         = 30 * time.Second       // how long a recall waits for room for its next message
	recallRebuildTimeout      = 15 * time.Minute       // how long a recall waits for a rebuild of the queue views
)

// Republish publishes again the messages that a channel had in a range of the past. The new
// messages have the payloads, origins, headers, keys and priorities of the old ones. Of their times, they keep
// only a due time that is still ahead, and its expiry. They come in the old order, and follow the links of the target, unless SkipLinks is set. Nothing
// detects duplicates: a range that is published twice is in the target twice. With AckedBy, the order is that of the acks.
//
// AckedBy, IDs, Again and SkipRecalled make it a recall. A recall copies no message into a queue in which it still waits,
// and only the last of several selected runs of a message. It waits for room in a queue that evicts when it is full, and
// for the end of a rebuild of the queue views. A recall of a FIFO queue into itself keeps the order of that queue. If the selected
// keys have newer messages and Newer is not set, the error is InvalidField.
//
// Republish works page by page. The transaction of a page also stores where the next page
// begins. So a republish can be resumed after any failure, and no message is lost or repeated.
// While another transaction holds up the next message, no later message overtakes it. After
// a minute the error is Busy.
func (b Broker) Republish(ctx context.Context, req RepublishRequest) (eventstore.Republish, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return eventstore.Republish{}, err
	}
	defer leave()
	if err := req.check(); err != nil {
		return eventstore.Republish{}, err
	}
	r := republisher{broker: b, actor: req.Actor, onProgress: req.Progress, ids: slices.Clone(req.IDs), roomTimeout: cmp.Or(req.roomTimeout, req.Wait)}
	slices.Sort(r.ids)
	r.ids = slices.Compact(r.ids)
	err = stmt.QueryRow(ctx, b.env.Pool, planRepublishSQL, req.args(r.ids), r.state.scanTargets()...)
	if err == nil {
		err = r.awaitOpenTransactions(ctx, req.Until, cmp.Or(req.Wait, eventstore.SettlePatience))
	}
	if err == nil {
		err = r.planRecall(ctx, nil)
	}
	switch {
	case err != nil:
	case req.DryRun:
		err = r.countForDryRun(ctx, &req)
	case r.plan.needsChoice(&r.state):
		err = r.plan.choiceError("")
	default:
		err = stmt.QueryRow(ctx, b.env.Pool, startRepublishSQL, []any{r.state.rowText, r.actor, r.ids}, r.state.scanTargets()...)
		if err == nil {
			err = r.run(ctx)
		}
	}
	return r.state.Republish, err
}

// ResumeRepublish continues a republish where it stopped. If another caller still runs the
// republish, that caller gets RepublishTaken. A finished republish stays as it is.
func (b Broker) ResumeRepublish(ctx context.Context, req ResumeRequest) (eventstore.Republish, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return eventstore.Republish{}, err
	}
	defer leave()
	var f check.Faults
	f.Text(-1, "actor", req.Actor, check.MaxLabel)
	if err := f.Err(); err != nil {
		return eventstore.Republish{}, err
	}
	r := republisher{broker: b, actor: req.Actor, onProgress: req.Progress}
	err = stmt.QueryRow(ctx, b.env.Pool, resumeRepublishSQL, []any{req.ID, req.Actor}, append(r.state.scanTargets(), &r.ids)...)
	if err != nil {
		return eventstore.Republish{}, orNotFound(err, domain.NewError(domain.RepublishNotFound, "There is no republish %d.", req.ID))
	}
	switch err = r.planRecall(ctx, nil); {
	case err != nil:
	case r.plan.needsChoice(&r.state):
		err = r.plan.choiceError(". They have come since this recall began, so start it again with your choice: it leaves out what is done")
	default:
		err = r.run(ctx)
	}
	return r.state.Republish, err
}

func (req *RepublishRequest) check() error {
	var f check.Faults
	f.Name("source", req.Source)
	f.Name("target", req.Target)
	f.Text(-1, "actor", req.Actor, check.MaxLabel)
	f.Text(-1, "ackedBy", req.AckedBy, check.MaxLabel)
	if req.Newer != "" && req.Newer != NewerInclude && req.Newer != NewerSkip {
		f.Invalid(-1, "newer", "must be %s or %s", NewerInclude, NewerSkip)
	}
	if len(req.IDs) > maxRepublishIDs {
		f.Invalid(-1, "ids", "must be at most %d ids: republish the others afterwards", maxRepublishIDs)
	}
	if req.IDs != nil && (req.FromOffset != nil || req.ToOffset != nil) {
		f.Invalid(-1, "ids", "cannot be combined with offsets")
	}
	for field, n := range map[string]int64{"from": int64(req.From), "to": int64(req.To), "rate": int64(req.Rate)} {
		if n < 0 {
			f.Invalid(-1, field, "must not be negative")
		}
	}
	for field, n := range map[string]*domain.Offset{"fromOffset": req.FromOffset, "toOffset": req.ToOffset} {
		if n != nil && *n < 0 {
			f.Invalid(-1, field, "must not be negative")
		}
	}
	for field, early := range map[string]bool{
		"to":       req.To != 0 && req.To < req.From-1, // a response names an empty range with to = from - 1
		"toOffset": req.FromOffset != nil && req.ToOffset != nil && *req.ToOffset < *req.FromOffset,
		"until":    !req.Until.IsZero() && req.Until.Before(req.Since),
	} {
		if early {
			f.Invalid(-1, field, "must not be before where the range begins")
		}
	}
	if req.Wait < 0 || req.Wait > maxOpenTransactionWait {
		f.Invalid(-1, "wait", "must be from 0s to %s", maxOpenTransactionWait)
	}
	if req.Rate > check.MaxRate {
		f.Invalid(-1, "rate", "must be at most %d messages per second; 0 is no limit", check.MaxRate)
	}
	return f.Err()
}

// args are the parameters of planRepublishSQL.
func (req *RepublishRequest) args(ids []domain.MessageID) []any {
	pattern := pgtype.Text{String: req.Pattern.String(), Valid: !req.Pattern.IsZero()}
	return []any{
		req.Source, req.Target,
		pgtype.Int8{Int64: int64(req.From), Valid: req.From != 0},
		pgtype.Int8{Int64: int64(req.To), Valid: req.To != 0},
		req.FromOffset, req.ToOffset, stmt.Time(req.Since), stmt.Time(req.Until), pattern, req.Rate, req.Actor,
		req.AckedBy, ids, req.Again, req.SkipLinks, req.SkipRecalled, req.Newer,
	}
}

// republisher is a running republish. Its progress is in leat.republishes, the view of the republish.* events.
type republisher struct {
	broker      Broker
	actor       string
	onProgress  func(eventstore.Republish)
	state       republishState
	ids         []domain.MessageID // the ids that select the messages, in ascending order
	plan        recallPlan
	rest        map[string]RepublishDestination // what a recall has yet to put into each channel where that fitted; nil until a page has found no room
	roomTimeout time.Duration                   // 0: recallRoomTimeout
}

func (r *republisher) reportProgress() {
	if r.onProgress != nil {
		r.onProgress(r.state.Republish)
	}
}

// awaitOpenTransactions waits for open transactions that may still publish into the range.
func (r *republisher) awaitOpenTransactions(ctx context.Context, until time.Time, timeout time.Duration) error {
	log := eventstore.New(r.broker.env.Pool)
	for began := time.Now(); ; {
		_, err := log.Settle(ctx, r.state.endPosition, until, min(timeout, time.Second))
		if !errors.Is(err, &domain.Error{Code: domain.Busy}) || time.Since(began) >= timeout {
			return err
		}
		if err := r.pause(ctx, 0); err != nil { // fails if the broker is shutting down
			return err
		}
	}
}

// countForDryRun performs a dry run: it counts the selected messages page by page, without publishing them.
func (r *republisher) countForDryRun(ctx context.Context, req *RepublishRequest) error {
	var destinations map[string]RepublishDestination
	for r.reportProgress(); !r.state.Finished; r.reportProgress() {
		if err := r.pause(ctx, 0); err != nil {
			return err
		}
		var (
			selected  []domain.MessageID
			described []SelectedMessage
		)
		listing := pgtype.Int4{Int32: int32(min(req.Describe, dryRunPageSize)), Valid: req.Selected != nil}
		planned, size := r.plan.page(&r.state, dryRunPageSize)
		err := r.withViews(ctx, func() error {
			return stmt.QueryRow(priority.With(ctx, priority.Scan), r.broker.env.Pool, republishPageSQL,
				[]any{r.state.rowText, r.actor, size, nil, r.ids, planned, listing, nil, nil, destinations, nil},
				append(r.state.scanTargets(), nil, nil, &destinations, &selected, &described)...)
		})
		req.Describe -= len(described)
		if err == nil && len(selected) > 0 {
			err = req.Selected(selected, described)
		}
		if err != nil {
			return err
		}
	}
	if req.Reached != nil {
		req.Reached(destinations)
	}
	return nil
}

// run publishes the remaining pages.
func (r *republisher) run(ctx context.Context) error {
	size := r.pageSize()
	began := time.Now()
	before := r.state.processedCount()
	for r.reportProgress(); !r.state.Finished; r.reportProgress() {
		if err := r.pause(ctx, 0); err != nil {
			return err
		}
		if err := r.catchUp(ctx); err != nil {
			return err
		}
		fitted, err := r.publishPage(ctx, size)
		if err != nil {
			return err
		}
		size = min(2*fitted, r.pageSize())
		if r.state.Rate > 0 && !r.state.Finished {
			early := time.Duration(r.state.processedCount()-before)*time.Second/time.Duration(r.state.Rate) - time.Since(began)
			if early < -time.Second { // it was held up, and must not exceed its rate to catch up
				began = time.Now()
				before = r.state.processedCount()
			}
			if err := r.pause(ctx, early); err != nil {
				return err
			}
		}
	}
	return nil
}

// processedCount counts the messages processed so far. The rate limit applies to this count.
func (r *republishState) processedCount() int64 { return r.Messages + r.Unroutable + r.Gone }

// pageSize is the number of messages in one transaction. At a limited rate it is small, so
// that messages come evenly.
func (r *republisher) pageSize() int {
	if r.state.Rate == 0 {
		return republishPageSize
	}
	return min(max(1, r.state.Rate*int(republishPause)/int(time.Second)), republishPageSize)
}

// publishPage publishes the next page, and returns the size with which it succeeded. It tries again while another
// transaction holds a key or a stream, while a queue has no room, or while its size is unknown because of a rebuild.
func (r *republisher) publishPage(ctx context.Context, size int) (int, error) {
	for begin, wait := time.Now(), core.BusyBackoff.Min; ; {
		var (
			seen   domain.Position
			queued map[domain.MessageID][]domain.ChannelID
			added  map[string]RepublishDestination
		)
		next := r.state
		planned, length := r.plan.page(&r.state, size)
		err := r.withViews(ctx, func() error {
			err := stmt.QueryRow(ctx, r.broker.env.Pool, republishPageSQL,
				[]any{r.state.rowText, r.actor, length, publish.StreamLockTimeout.Milliseconds(), r.ids, planned, nil, r.rest, r.plan.seen, nil, r.plan.lastKeys},
				append(next.scanTargets(), &seen, &queued, &added, nil, nil)...)
			if errors.Is(err, errViewsRebuilding) {
				begin = time.Now() // nobody can make room during a rebuild
			}
			return err
		})
		patience := republishLockRetryTimeout
		switch {
		case err == nil:
			r.state = next
			r.plan.learn(seen, queued)
			for channel, d := range r.rest {
				r.rest[channel] = RepublishDestination{Copies: d.Copies - added[channel].Copies, Bytes: d.Bytes - added[channel].Bytes}
			}
			return size, nil
		case errors.Is(err, &domain.Error{Code: domain.QueueFull}) && r.rest == nil:
			if err := r.countRest(ctx); err != nil {
				return 0, err
			}
			begin = time.Now()
			continue
		case errors.Is(err, &domain.Error{Code: domain.QueueFull}):
			patience = cmp.Or(r.roomTimeout, recallRoomTimeout)
		case !errors.Is(err, &domain.Error{Code: domain.Busy}):
			return 0, err
		}
		if size > 1 { // a smaller page may still publish the messages that precede the blocked one
			size /= 2
			continue
		}
		if time.Since(begin) > patience {
			return 0, err
		}
		r.reportProgress() // so that no proxy takes the request for idle
		if err := r.pause(ctx, wait); err != nil {
			return 0, err
		}
		wait = core.BusyBackoff.Next(wait)
	}
}

// countRest sets r.rest, by a dry run of the remaining pages. It leaves out the queues in which the rest does not fit.
// Otherwise a recall that is too large would fill them with its last copies, and the next publish would evict messages.
func (r *republisher) countRest(ctx context.Context) error {
	dry := *r
	dry.onProgress = nil
	r.rest = map[string]RepublishDestination{}
	return dry.countForDryRun(ctx, &RepublishRequest{Reached: func(all map[string]RepublishDestination) {
		maps.Copy(r.rest, all)
		maps.DeleteFunc(r.rest, func(_ string, d RepublishDestination) bool { return d.Full != "" })
	}})
}

var errViewsRebuilding = &domain.Error{Code: domain.ViewsRebuilding}

// withViews calls read, and calls it again while it fails because the queue views are being rebuilt. Meanwhile it reports
// the progress, so that no proxy takes the request for idle.
func (r *republisher) withViews(ctx context.Context, read func() error) error {
	for begin, wait := time.Now(), core.BusyBackoff.Min; ; wait = core.BusyBackoff.Next(wait) {
		if err := read(); !errors.Is(err, errViewsRebuilding) || time.Since(begin) > recallRebuildTimeout {
			return err
		}
		r.reportProgress()
		if err := r.pause(ctx, wait); err != nil {
			return err
		}
	}
}

// pause sleeps between pages. It returns an error if the republish has to stop.
func (r *republisher) pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(max(0, d))
	defer timer.Stop()
	select {
	case <-r.broker.env.Stopping:
		return core.ShuttingDown()
	case <-ctx.Done():
		return ctx.Err()
	default:
	}
	select {
	case <-timer.C:
		return nil
	case <-r.broker.env.Stopping:
		return core.ShuttingDown()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// orNotFound returns missing if a statement has found no row.
func orNotFound(err error, missing *domain.Error) error {
	if errors.Is(err, pgx.ErrNoRows) {
		return missing
	}
	return err
}
