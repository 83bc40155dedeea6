package erase

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// ErasingSource is a Source that can erase data in the log that was found only through the archive.
type ErasingSource interface {
	writer.Source
	// Erase erases messages, which the log may have dropped.
	Erase(ctx context.Context, actor, reason string, ids []domain.MessageID) error
	// EraseResidues erases what dropped messages have left in the log, such as the state of their keys.
	EraseResidues(ctx context.Context, actor, reason string, residues []erasure.Residue) error
}

// Request is an erasure that has yet to reach the archive.
type Request struct {
	ID            int64
	Selection     Selection
	Last          domain.Position // messages after this position are not erased
	Actor, Reason string
	Due           bool      // false while the erasure is still running in the log
	DueAt         time.Time // when the erasure finished in the log; zero if unknown
	// Selected lists the messages that the erasure in the log matched in the range that retention has compacted or
	// dropped. A search may no longer find them, because their archive files may lose the key and headers before this
	// Request is planned.
	Selected []domain.MessageID
	Residues []erasure.Residue // the keys, offsets and producers of the messages, for the same reason
	// SearchedTo is the position up to which Selected also has all matches in the archive.
	SearchedTo domain.Position

	plan       *ErasurePlan
	plannedIDs []domain.MessageID // the messages to erase, in ascending order
	leftovers  Leftovers
	damageErr  error // the damaged files that may hold something to erase
	// Save adds to Selected, and stores SearchedTo and Residues, for the next attempt. It may be nil.
	Save func(ctx context.Context, selected []domain.MessageID) error `db:"-"`
}

// checkpointInterval is how much of a search a killed archiver repeats.
const checkpointInterval = 30 * time.Second

// resume returns a plan that goes on where the command or an earlier attempt has stopped, and saves its own progress.
func (r *Request) resume(ctx context.Context) *ErasurePlan {
	saved := time.Now()
	return &ErasurePlan{selection: r.Selection, selected: r.Selected, searchedTo: r.SearchedTo, intactTo: r.SearchedTo, checkpoint: func() error {
		if time.Since(saved) < checkpointInterval {
			return nil
		}
		saved = time.Now()
		return r.save(ctx)
	}}
}

// save stores what the request has found, if that is anything new.
func (r *Request) save(ctx context.Context) error {
	selected, to := r.plan.Searched()
	if r.Save == nil || len(r.Residues)+len(selected) == 0 && to <= r.SearchedTo {
		return nil
	}
	r.SearchedTo = max(r.SearchedTo, to)
	return r.Save(ctx, selected)
}

// ApplyRequests carries out erasures, and returns the ids of those that are complete in all files. There may be some despite an error.
// It first archives the new events.
func ApplyRequests(ctx context.Context, m *layout.Manifest, from ErasingSource, dir storage.Store, requests []*Request, archiver Archiver) (done []int64, err error) {
	if len(requests) == 0 {
		return nil, nil
	}
	w := Locked(m, from, dir)
	defer w.Close()
	w.archiver = archiver
	finished, err := w.execute(ctx, from, requests)
	for _, r := range finished {
		done = append(done, r.ID)
	}
	return done, err
}

// requestBatch is a group of erasure requests for which each file is rewritten only once:
//
//	archive the log ─▶ plan each request ─▶ the log records its messages ─▶ plan the edits ─▶ rewrite
//
// The first step brings all effects into the archive, so a single search finds them. The log records a plan before any
// file changes, because after an interruption that record is the only way to find the messages.
type requestBatch struct {
	*Session
	log              ErasingSource   // nil if the source cannot erase
	endBeforeCatchUp domain.Position // the archive's last position before this batch archived new events
	drop             writer.Drop
}

// execute executes erasure requests, and returns those that are complete in all files. A failed request does not stop
// the others. One that may reach into a damaged file is applied to the intact files, and stays pending.
func (w *Session) execute(ctx context.Context, log ErasingSource, requests []*Request) (done []*Request, err error) {
	b := &requestBatch{Session: w, log: log, endBeforeCatchUp: w.Manifest.Last()}
	if len(w.Manifest.Files) == 0 { // nothing to erase: the first files will be copied from the already erased log
		return slices.DeleteFunc(slices.Clone(requests), func(r *Request) bool { return !r.Due }), nil
	}
	if err := b.archiveNewEvents(ctx); err != nil { // this also rejects another log's archive, whose IDs refer to different messages
		return nil, err
	}
	if b.drop, err = writer.LastDrop(ctx, log); err != nil {
		return nil, err
	}
	var failures []error
	for _, r := range requests {
		if err := b.planAndEraseInLog(ctx, r); err != nil {
			failures = append(failures, err)
			if affectsAllRequests(ctx, err) {
				return nil, errors.Join(failures...)
			}
		} else if r.Due {
			done = append(done, r)
		}
	}
	if err := b.applyToFiles(ctx, done); layout.IsDamage(err) {
		failures = append(failures, err)
	} else if err != nil { // after a failed rewrite, only the next run's cleanup can ensure that the old file is gone
		return nil, errors.Join(append(failures, err)...)
	}
	done = slices.DeleteFunc(done, func(r *Request) bool {
		failures = append(failures, r.damageErr)
		return r.damageErr != nil
	})
	if err = joinDamage(failures); err != nil { // verification needs the erasures' events, which a failed run would not archive
		if failure := b.archiveNewEvents(ctx); failure != nil {
			return nil, errors.Join(err, failure)
		}
	}
	return done, err
}

// joinDamage is like errors.Join, but names each damaged file once.
func joinDamage(failures []error) error {
	var damage layout.DamageList
	for i, err := range failures {
		if layout.IsDamage(err) {
			damage.Add(err)
			failures[i] = nil
		}
	}
	return errors.Join(append(failures, damage.Err())...)
}

// affectsAllRequests reports whether an error would also make every other request fail.
func affectsAllRequests(ctx context.Context, err error) bool {
	_, archiving := errors.AsType[*archivingError](err)
	return archiving || ctx.Err() != nil || errors.Is(err, storage.ErrUnavailable)
}

// sealLog extends the log's hash chain over all committed events. An open transaction would keep later events, including
// erasures, out of the chain. So seal reads to the end of the log, which waits for that transaction or fails with Busy.
func (b *requestBatch) sealLog(ctx context.Context) (domain.Position, error) {
	sealed, err := b.log.Seal(ctx)
	if err == nil {
		err = b.log.Copy(ctx, io.Discard, sealed+1, 0, false)
	}
	if err == nil {
		sealed, err = b.log.Seal(ctx)
	}
	return sealed, err
}

func (b *requestBatch) archiveNewEvents(ctx context.Context) error {
	sealed, err := b.sealLog(ctx)
	if err == nil {
		_, err = writer.Extend(ctx, b.Manifest, b.From, b.Dir.Store, b.Manifest.LastFormat(), writer.Goal{Sealed: sealed, AfterFile: b.archiver.AfterFile}, func(_, _ domain.Position) {})
	}
	return err
}

// planAndEraseInLog finds a request's messages in the archive. It then erases them in the log too, unless an erasure
// event already lists them.
func (b *requestBatch) planAndEraseInLog(ctx context.Context, r *Request) error {
	if r.plan == nil && b.drop.To < b.Manifest.Files[0].From { // retention has dropped nothing, so the log's own erasure found every message
		return nil
	} else if r.plan == nil {
		r.plan = r.resume(ctx)
	}
	events, _, err := b.pendingErasureEvents(ctx, b.endBeforeCatchUp)
	if err != nil {
		return err
	}
	var inLog []domain.MessageID // messages already erased in the log, whose related messages may exist only in the archive
	recorded := map[domain.MessageID]bool{}
	for i := range events {
		for _, id := range events[i].Messages {
			recorded[id] = true
		}
		if r.wasRunningWhenAppended(&events[i]) {
			inLog = append(inLog, events[i].Messages...)
		}
	}
	damage, err := b.ReadIntact(ctx, func(s *lookup.Snapshot) error {
		if err := r.plan.extendSearchTo(s, r.Last, inLog, false); err != nil {
			return fmt.Errorf("find the messages to erase: %w", err)
		}
		r.plannedIDs = Targets(r.plan)
		_, err := lookup.VerifyFiles(s, PositionsOf(r.plannedIDs))
		return err
	})
	if err != nil {
		_ = r.save(ctx) // if this fails too, the next attempt searches again
		return err
	}
	r.damageErr = errors.Join(r.plan.Damaged, damage)
	var ids []domain.MessageID
	for _, m := range r.plan.Messages { // skip messages that the erasure still running in the log will erase and count itself
		if !recorded[m.MessageID] && (r.Due || m.Effect || domain.Position(m.MessageID) <= b.drop.To) {
			ids = append(ids, m.MessageID)
		}
	}
	return b.eraseInLog(ctx, r, Leftovers{Copies: ids})
}

// eraseInLog erases messages in the log. The next read of the pending erasures waits until that is visible.
func (b *requestBatch) eraseInLog(ctx context.Context, r *Request, left Leftovers) error {
	if !left.needErasing() || b.log == nil {
		return nil
	}
	return left.erase(ctx, b.log, r.Actor, r.Reason)
}

// applyToFiles rewrites the intact files for the given requests and for all erasures in the log. It sets the damage of the
// requests that it cannot complete.
func (b *requestBatch) applyToFiles(ctx context.Context, requests []*Request) error {
	x := newErasures()
	rest, last, err := b.addPendingErasures(ctx, x, 0)
	if err != nil {
		return err
	}
	plannedTo := b.drop.To
	handled := map[domain.MessageID]bool{}
	withLeftovers := map[*Request][]domain.MessageID{}
	planEdits := func(r *Request, ids []domain.MessageID) (err error) {
		if r.leftovers, err = b.planArchiveOnlyEdits(ctx, b.drop, x, ids, r.Selection.toErasureSelection(), r); err != nil {
			return err
		}
		if r.leftovers.needErasing() {
			withLeftovers[r] = ids
		}
		for _, id := range slices.Concat(ids, r.leftovers.Copies) {
			handled[id] = true
		}
		return b.eraseInLog(ctx, r, r.leftovers) // must precede the rewrite, after which these copies and keys cannot be found
	}
	for _, r := range append(slices.Clip(requests), &Request{Actor: "leat"}) { // the last one takes the messages that no request has planned
		if i := slices.IndexFunc(r.plannedIDs, func(id domain.MessageID) bool { return x.erasedEventByMessage[id] == 0 }); i >= 0 {
			return fmt.Errorf("the log has not recorded the erasure of message %d", r.plannedIDs[i])
		}
		ids := slices.DeleteFunc(slices.Clone(rest), func(id domain.MessageID) bool {
			return r.plan == nil && handled[id] || r.plan != nil && !r.plan.includes(id)
		})
		ids = slices.Compact(slices.Sorted(slices.Values(append(ids, r.plannedIDs...))))
		if len(ids) == 0 && len(requests) > 0 && !slices.Contains(requests, r) {
			continue
		}
		if err := planEdits(r, ids); err != nil {
			return err
		}
	}
	if rest, last, err = b.addPendingErasures(ctx, x, last); err != nil {
		return err
	}
	if rest = slices.DeleteFunc(rest, func(id domain.MessageID) bool { return handled[id] }); len(rest) > 0 {
		slices.Sort(rest)
		if err := planEdits(&Request{Actor: "leat"}, rest); err != nil {
			return err
		}
		if b.drop, err = writer.LastDrop(ctx, b.From); err != nil {
			return err
		}
	}
	if b.drop.To > plannedTo { // the log may have dropped events before it could erase the leftovers in them
		for r, ids := range withLeftovers {
			if _, err := b.planArchiveOnlyEdits(ctx, b.drop, x, ids, r.Selection.toErasureSelection(), r); err != nil {
				return err
			}
		}
	}
	for _, r := range requests {
		if err := r.save(ctx); err != nil {
			return err
		}
	}
	if err := b.rewriteAll(ctx, b.From, x, last, b.drop.To); err != nil {
		return err
	}
	return cmp.Or(b.markDamagedRequests(ctx, requests), b.markErasedUpTo(last))
}

// markDamagedRequests sets the damage of the requests whose erasures in the log may be among those that a damaged file lacks.
// These may stem from an earlier attempt at a request, because the log does not record an edit twice.
func (b *requestBatch) markDamagedRequests(ctx context.Context, requests []*Request) error {
	for _, damage := range b.unerasedDamagedFiles.List() {
		events, _, err := b.pendingErasureEvents(ctx, b.endBeforeCatchUp)
		if err != nil {
			return err
		}
		for i := range events {
			x := newErasures()
			if err := x.addEvent(&events[i]); err != nil {
				return err
			}
			if !slices.ContainsFunc(x.affectedPositions(), func(p domain.Position) bool { return damage.From <= p && p <= damage.To }) {
				continue
			}
			for _, r := range requests {
				reaches, err := b.mayReach(ctx, r, &events[i], damage.From)
				if err != nil {
					return err
				}
				if reaches {
					r.damageErr = errors.Join(r.damageErr, layout.ErrDamaged(damage))
				}
			}
		}
	}
	return nil
}

// mayReach reports whether a message.erased event, which edits the file that has a position, may stem from a request.
func (b *requestBatch) mayReach(ctx context.Context, r *Request, e *wire.Event, file domain.Position) (may bool, err error) {
	if owns := r.mayOwnErasureEvent(e); owns || r.Selection.MessageIDs != nil {
		return owns, nil
	}
	key := filter.Keys(eventdata.OrZero(r.Selection.RoutingKey)) // the file may have only later events of a message, which lack its headers
	err = b.Reader.ReadAt(ctx, b.Manifest, func(s *lookup.Snapshot) (err error) {
		may, err = lookup.MayHaveAt(s, file, key)
		return err
	})
	return may, err
}

// addPendingErasures adds the erasures after a position that may not be applied to the files yet. It returns their messages, and
// the last position examined.
//
// An erasure records no edits for the events that retention dropped before it. So this updates b.drop after it has read the
// erasures: an older value would leave those events to neither the log's edits nor the archive's.
func (b *requestBatch) addPendingErasures(ctx context.Context, x *erasures, after domain.Position) (ids []domain.MessageID, last domain.Position, err error) {
	events, last, err := b.pendingErasureEvents(ctx, b.endBeforeCatchUp)
	for i := 0; err == nil && i < len(events); i++ {
		if e := &events[i]; e.Position > after {
			ids = append(ids, e.Messages...)
			err = x.addEvent(e)
		}
	}
	if err == nil {
		b.drop, err = writer.LastDrop(ctx, b.From)
	}
	return ids, last, err
}

// wasRunningWhenAppended reports whether a message.erased event was appended while the request was running in the log.
func (r *Request) wasRunningWhenAppended(e *wire.Event) bool {
	return e.Position > r.Last && (r.DueAt.IsZero() || !e.At.After(r.DueAt))
}

// mayOwnErasureEvent reports whether a message.erased event may belong to the request.
func (r *Request) mayOwnErasureEvent(e *wire.Event) bool {
	return r.wasRunningWhenAppended(e) || r.plan != nil && slices.ContainsFunc(e.Messages, r.plan.includes)
}
