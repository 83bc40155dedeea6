package commands

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
)

// EraseRequest selects published messages. All their copies are erased with them. Either IDs
// are set, or at least one of RoutingKey, WithoutKey and Headers. Messages must match all fields that are
// set.
type EraseRequest struct {
	IDs        []domain.MessageID // IDs of published messages or of any of their copies
	Channel    string             // where the messages were published, or copied; it may be deleted; "" selects all
	RoutingKey *string            // the message's key in Channel; must not be empty
	WithoutKey bool               // selects messages without a routing key; excludes RoutingKey
	Headers    json.RawMessage    // an object whose names and values the messages must have, none empty; 1 also matches "1"

	Actor  string // for the log; "" when not known
	Reason string // recorded in the log
	DryRun bool   // count messages, and change nothing
	// LogOnly skips searching the archive of leat serve --archive for the selected messages. Whatever is erased in the
	// log is still erased in the archive.
	LogOnly bool
	// From resumes an interrupted erasure at its Erasure.Next. Default: the beginning of the log.
	From domain.Position
	// Progress gets the result so far after each transaction. Default: none.
	Progress func(Erasure)

	// WithEffects also erases the messages that the selected ones have caused, directly or not. It needs FindEffects.
	WithEffects bool
	// FindEffects looks up the messages that the given ones caused; pass queries.Queries.Effects. Without it, a dry run
	// does not list them.
	FindEffects func(ctx context.Context, causes []domain.MessageID, limit int) ([]domain.MessageID, error)

	// Archived lists the messages that an archive search found for the same request. They are erased or counted with
	// the others.
	Archived []ArchivedMessage
	// FindArchived searches the continuous archive up to a position, if the Archived field is unset. Without it, the result
	// covers only the log.
	FindArchived func(ctx context.Context, end domain.Position) (ArchiveSearch, error)
	// Residues selects no messages, but what those in an archive have left in the log. It excludes all other selectors.
	Residues []erasure.Residue
}

// Erasure says what an erasure has done so far.
type Erasure struct {
	Messages  int64           // published messages whose payloads and headers are gone; in a dry run, messages that would be erased
	Snapshots int64           // how many of the Messages are snapshots that contain others; 0 until the erasure has finished
	Archived  int64           // additional messages from EraseRequest.Archived that are no longer in the log
	Purged    int64           // messages that were removed from queues, copies included
	Next      domain.Position // messages before this position are done
	End       domain.Position // the erasure ends here: later messages stay
	Remains   *Remains        // nil until the erasure has finished; a dry run has only the archives that it could not count
	Effects   *ErasureEffects // only for a dry run or WithEffects; nil until the erasure has finished, or if there are none

	// PendingArchives are the nightly archives that the erasure has yet to reach, or whose messages a dry run has not counted.
	PendingArchives []PendingArchive
}

// Finished reports whether everything up to the end is done.
func (e Erasure) Finished() bool { return e.Next > e.End }

// Remains lists what an erasure could not reach.
type Remains struct {
	Places []Remnant
}

// Remnant is a place that may still have erased data.
type Remnant struct {
	Kind   string // seal, schedule, declaration, mirror, relay, outbox, point, statistics, archive or backup
	Name   string // name of the schedule, mirror etc.; for a log seal (integrity hash), the retained field
	Detail string // describes the remaining data, and what to do about it
}

const findErasableSQL = `-- commands.findErasable
select f.next, f.origins || f.gone
from leat_core.find_erasable($1, $2, $3, $4::text::jsonb, $5, $6, $7) f`

const lastPositionSQL = `-- commands.lastEvent
select coalesce(max(e.position), leat_core.active_from() - 1) from leat_core.active_events() e`

const (
	eraseBatchSize        = 5000             // messages per batch; each batch costs a scan of the rest of the log
	eraseLockRetryTimeout = 15 * time.Minute // how long an erasure transaction retries while blocked by locks

	// Target time for which one erasure transaction (page) blocks publishers. The page size adapts to meet it.
	targetEraseLockTime  = 250 * time.Millisecond
	initialErasePageSize = 100
	minErasePageSize     = 50 // with fewer messages, the fixed cost of a transaction dominates
)

// Erase permanently removes the contents of messages: their payloads, headers, routing keys, and any other data from
// them in the log and the read models. This covers their copies in all queues and streams, and the snapshots of
// entities that contain them. Their events stay in the
// log, and a message.erased event records who erased them. Other messages published after the call are not affected. Unless
// the request selects by IDs, Erase first waits for earlier writes to the log to finish, and fails with Busy if one is
// still uncommitted after 5 seconds.
//
// A large erasure takes several transactions, each of which blocks publishers for a fraction of a second. After an
// error, call Erase again.
func (b Broker) Erase(ctx context.Context, req EraseRequest) (Erasure, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return Erasure{}, err
	}
	defer leave()
	if err := req.check(); err != nil {
		return Erasure{}, err
	}
	j := newEraseJob(b.env, &req)
	if err := j.begin(ctx); err != nil {
		return j.result, err
	}
	for searched := j.result.Next - 1; ; {
		if searched, err = j.findAndEraseNext(ctx, searched); err != nil {
			return j.result, err
		}
		if err := j.reportProgress(ctx); j.result.Finished() {
			return j.result, nil
		} else if err != nil {
			return j.result, err
		}
	}
}

// reportProgress calls the Progress callback. It returns an error if the broker is shutting down.
func (j *eraseJob) reportProgress(ctx context.Context) error {
	if j.Progress != nil {
		j.Progress(j.result)
	}
	return j.env.Pause(ctx, 0)
}

// eraseJob is a running erasure. It finds a batch of messages, an eraseEventSearch finds their related events, an
// erasurePage erases some of them in one transaction, and finish reports what could not be erased. Package erasure
// decides which events contain data from the messages.
type eraseJob struct {
	*EraseRequest
	env        *core.Env
	selection  erasure.Selection
	channelIDs []domain.ChannelID // the channel IDs for EraseRequest.Channel; nil: all channels
	result     Erasure

	pendingMessageIDs []domain.MessageID // messages found but not yet erased; they may no longer be in the log
	pageSize          int
	countedInDryRun   map[domain.MessageID]bool // messages that a dry run has already counted
	snapshots         []domain.MessageID        // the counted messages that are snapshots of others; may repeat
	archiveRequestID  int64                     // the id in leat.archive_erasures; 0: there is none
	nightlyRequestIDs []int64                   // the ids in leat.nightly_erasures
	causedMessages    causedMessageSet
	archived          archivedMessages
	residues          []erasure.Residue // with channel IDs in place of names
	eraseFindings
}

func newEraseJob(env *core.Env, req *EraseRequest) *eraseJob {
	return &eraseJob{
		EraseRequest: req, env: env, result: Erasure{Next: max(req.From, 1)}, pageSize: initialErasePageSize, countedInDryRun: map[domain.MessageID]bool{},
		firstOffsets: map[domain.ChannelID]int64{},
		selection:    erasure.Selection{RoutingKey: req.RoutingKey, Headers: erasure.ParseHeaders(req.Headers)},
	}
}

const channelIDsByNameSQL = `-- commands.channelIDsByName
select array_agg(c.id) from leat.channels c where c.name = $1`

func (j *eraseJob) begin(ctx context.Context) error {
	err := stmt.Run(ctx, j.env.Pool, stmt.OneRow(lastPositionSQL, nil, &j.result.End), stmt.OneRow(channelIDsByNameSQL, []any{j.Channel}, &j.channelIDs))
	if err != nil {
		return err
	}
	for _, id := range j.channelIDs { // select by name as well as ID, because logged configurations use channel names
		j.selection.Channels = append(j.selection.Channels, formatChannelID(id), j.Channel)
	}
	if err := j.resolveResidueChannels(ctx); err != nil {
		return err
	}
	if j.IDs == nil { // wait for open transactions, or the search could miss messages that commit late
		if _, err := eventstore.New(j.env.Pool).Settle(ctx, j.result.End, time.Time{}, eventstore.SettlePatience); err != nil {
			return err
		}
	}
	if err := j.loadArchivedMessages(ctx); err != nil || j.DryRun {
		return err
	}
	return eventstore.New(j.env.Pool).PrepareErasure(ctx)
}

// findAndEraseNext continues the search after a position, and returns the position reached. It erases messages in batches, because
// each batch has to search the rest of the log for their copies and failures.
func (j *eraseJob) findAndEraseNext(ctx context.Context, after domain.Position) (searched domain.Position, err error) {
	var (
		headers pgtype.Text
		origins []domain.MessageID
	)
	if j.selection.Headers != nil {
		headers = pgtype.Text{String: jsonOf(j.selection.Headers), Valid: true}
	}
	args := []any{j.IDs, pgtype.Text{String: j.Channel, Valid: j.Channel != ""}, j.RoutingKey, headers, after, j.result.End, eraseBatchSize - len(j.pendingMessageIDs)}
	if err := stmt.QueryRow(ctx, j.env.Pool, findErasableSQL, args, &searched, &origins); err != nil {
		return after, err
	}
	j.pendingMessageIDs = append(j.pendingMessageIDs, origins...)
	if err := j.eraseArchivedMessages(ctx); err != nil {
		return after, err
	}
	last := searched >= j.result.End
	if !last && len(j.pendingMessageIDs) > 0 && len(j.pendingMessageIDs) < eraseBatchSize/2 {
		return searched, nil
	}
	if last || len(j.pendingMessageIDs) > 0 {
		if err := j.eraseFound(ctx, last); err != nil {
			return after, err
		}
	}
	if last && !j.DryRun {
		if j.result.Remains, err = j.finish(ctx); err != nil {
			return after, err
		}
	}
	if last {
		if err := j.leaveToNightlyArchives(ctx); err != nil {
			return after, err
		}
		j.result.Snapshots = int64(len(union(j.snapshots, nil)))
		if j.result.Effects, err = j.listEffects(ctx); err != nil {
			return after, err
		}
	}
	j.pendingMessageIDs = nil
	j.result.Next = searched + 1
	return searched, nil
}

// eraseFound erases the messages found so far, along with their corrected versions, their snapshots, and any partial
// copies made by forking a stream. A dry run only counts them.
func (j *eraseJob) eraseFound(ctx context.Context, last bool) error {
	s, err := j.findRelatedEvents(ctx, j.pendingMessageIDs, last)
	if err != nil {
		return err
	}
	erased, err := j.collectCausedMessages(ctx, s)
	if err != nil {
		return err
	}
	j.countArchivedOnly(s)
	for _, id := range s.snapshots {
		if erased[id] {
			j.snapshots = append(j.snapshots, id)
		}
	}
	if j.DryRun {
		maps.Copy(j.countedInDryRun, erased)
		j.result.Messages = int64(len(j.countedInDryRun))
		return nil
	}
	if err := j.enqueueArchiveErasure(ctx, s.remainingMessageIDs); err != nil {
		return err
	}
	if err := j.enqueueNightlyErasures(ctx, s.remainingMessageIDs, eraseLockRetryTimeout); err != nil {
		return err
	}
	for more := true; more; {
		n := s.nextPageLength(j.pageSize)
		switch err := j.erasePage(ctx, s, n); {
		case errors.Is(err, errNewCorrectionOrFork):
			if s, err = j.findRelatedEvents(ctx, s.remainingMessageIDs, last); err != nil {
				return err
			}
		case err != nil:
			return err
		default:
			more = n < len(s.remainingMessageIDs)
			s.remainingMessageIDs = s.remainingMessageIDs[n:]
			s.eventsNamingProducers = nil
		}
	}
	return nil
}

// erasePage erases the next n messages of a batch. It retries while another transaction has locked some of them.
func (j *eraseJob) erasePage(ctx context.Context, s *eraseEventSearch, n int) error {
	for begin, wait := time.Now(), core.BusyBackoff.Min; ; {
		p := newErasurePage(s, n, time.Since(begin))
		err := eventstore.FromPg(pgx.BeginFunc(ctx, j.env.Pool, func(tx pgx.Tx) error { return p.erase(ctx, tx) }))
		switch {
		case err == nil && p.blockingSince.IsZero(): // this attempt only purged the messages from queues; the next erases them
			j.result.Purged += p.purged
			continue
		case err == nil:
			j.pageSize = nextPageSize(j.pageSize, n, time.Since(p.blockingSince))
			j.result.Messages += p.erased
			j.snapshots = append(j.snapshots, p.lateSnapshots...)
			j.addPage(p)
			return j.reportProgress(ctx)
		case !errors.Is(err, &domain.Error{Code: domain.Busy}) || time.Since(begin) > eraseLockRetryTimeout:
			return err
		}
		if err := cmp.Or(j.reportProgress(ctx), j.env.Pause(ctx, wait)); err != nil {
			return err
		}
		wait = core.BusyBackoff.Next(wait)
	}
}

// nextPageSize returns the page size that should hold locks for targetEraseLockTime, given how long a page of n messages held
// them.
func nextPageSize(size, n int, held time.Duration) int {
	fitting := int(int64(n) * int64(targetEraseLockTime) / max(int64(held), 1))
	if held <= targetEraseLockTime { // fast enough: never shrink, as a partial page gives a poor estimate
		return min(max(size, min(fitting, 4*n)), eraseBatchSize)
	}
	return max(min(size, fitting), minErasePageSize)
}

// check validates the request, and normalizes WithoutKey to an empty RoutingKey.
func (req *EraseRequest) check() error {
	var f check.Faults
	f.Label("actor", req.Actor)
	f.Text(-1, "reason", req.Reason, check.MaxReason)
	if req.From < 0 {
		f.Invalid(-1, "from", "must not be negative")
	}
	if req.Channel != "" {
		f.Name("channel", req.Channel)
	}
	req.RoutingKey = f.KeySelector("", req.RoutingKey, req.WithoutKey, true)
	f.HeaderSelector("headers", req.Headers)
	if req.WithEffects && req.FindEffects == nil {
		f.Invalid(-1, "withEffects", "needs FindEffects")
	}
	others := req.RoutingKey != nil || len(req.Headers) > 0
	switch {
	case len(req.Residues) > 0 && (others || req.IDs != nil || req.Channel != "" || req.Archived != nil):
		return domain.NewError(domain.InvalidRequest, "The request has residues, so it must not select messages.")
	case len(req.Residues) > 0:
		req.IDs = []domain.MessageID{}
		req.LogOnly = true
		req.FindArchived = nil
	case req.IDs == nil && !others:
		return domain.NewError(domain.InvalidRequest, "The request must select messages by messageIds, routingKey, withoutKey or headers.")
	case req.IDs != nil && (others || req.Channel != ""):
		return domain.NewError(domain.InvalidRequest, "The request selects messages by messageIds, so it must not have a channel, routingKey or headers.")
	case req.IDs != nil && len(req.IDs) == 0:
		return domain.NewError(domain.BatchEmpty, "The request holds no messageIds.")
	case len(req.IDs) > check.MaxMessageIDs:
		return domain.NewError(domain.BatchTooLarge, "The request holds %d messageIds, more than %d.", len(req.IDs), check.MaxMessageIDs)
	}
	for i, id := range req.IDs {
		if id <= 0 {
			f.Invalid(i, "messageIds", "must be greater than 0")
		}
	}
	known := erasure.NewSubject(erasure.Selection{})
	for i, r := range req.Residues {
		f.Text(i, "residues", r.Channel+r.Name, 64<<10)
		if !known.AddResidue(r) || r.Name == "" && r.Kind != "offset" {
			f.Invalid(i, "residues", "must have a known kind, and a name unless it is an offset")
		}
	}
	for i, m := range req.Archived {
		if m.MessageID <= 0 {
			f.Invalid(i, "archived", "must have a messageId greater than 0")
		}
	}
	return f.Err()
}
