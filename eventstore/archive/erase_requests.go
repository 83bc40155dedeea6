package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"leat/eventstore"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// batch is a group of erasure requests for which each file is rewritten only once:
//
//	archive the log ─▶ plan each request ─▶ the log records its messages ─▶ plan the edits ─▶ rewrite
//
// The first step brings all effects into the archive, so a single search finds them. The log records a plan before any
// file changes, because after an interruption that record is the only way to find the messages.
type batch struct {
	*session
	log      ErasingSource // nil if the source cannot erase; the caller then gets the Leftovers
	requests []*request
	since    eventstore.Position // the archive's last position before this batch archived new events
	dropped  eventstore.Position
}

// carryOut executes erasure requests, and returns those that are complete in all files. A failed request does not stop
// the others.
func (w *session) carryOut(ctx context.Context, log ErasingSource, requests []*request) (done []*request, err error) {
	b := &batch{session: w, log: log, requests: requests, since: w.m.last()}
	if len(w.m.Files) == 0 { // nothing to erase: the first files will be copied from the already erased log
		return slices.DeleteFunc(slices.Clone(requests), func(r *request) bool { return !r.Due }), nil
	}
	if err := b.catchUp(ctx); err != nil { // this also rejects another log's archive, whose IDs refer to different messages
		return nil, err
	}
	if b.dropped, err = lastDropped(ctx, log); err != nil {
		return nil, err
	}
	var failures []error
	for _, r := range requests {
		if err := b.record(ctx, r); err != nil {
			if failures = append(failures, err); affectsAllRequests(ctx, err) {
				return nil, errors.Join(failures...)
			}
		} else if r.Due {
			done = append(done, r)
		}
	}
	if err := b.apply(ctx, done, nil); err != nil {
		failures = append(failures, err)
		done = slices.DeleteFunc(done, func(r *request) bool { return affectsAllRequests(ctx, err) || b.torn != nil || !b.applyAlone(ctx, r) })
	}
	if b.torn != nil { // a rewrite failed, and only the next run's cleanup can ensure that the old file is gone
		return nil, b.torn
	}
	if len(failures) > 0 && len(done) > 0 { // archive the completed erasures' events for verification, as a failed run would skip that
		if err := b.catchUp(ctx); err != nil {
			done, failures = nil, append(failures, err)
		}
	}
	return done, errors.Join(failures...)
}

// affectsAllRequests reports whether an error would also make every other request fail.
func affectsAllRequests(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.Is(err, ErrUnavailable)
}

// seal extends the log's hash chain over all committed events. An open transaction would keep later events, including
// erasures, out of the chain. So seal reads to the end of the log, which waits for that transaction or fails with Busy.
func (b *batch) seal(ctx context.Context) error {
	sealed, err := b.log.Seal(ctx)
	if err == nil {
		err = b.log.Copy(ctx, io.Discard, sealed+1, 0, false)
	}
	if err == nil {
		_, err = b.log.Seal(ctx)
	}
	return err
}

func (b *batch) catchUp(ctx context.Context) error {
	if err := b.seal(ctx); err != nil {
		return err
	}
	_, err := b.m.extend(ctx, b.from, b.dir, b.m.lastFormat(), func(_, _ eventstore.Position) {})
	return err
}

// record plans a request, and has the log erase any of its messages that it has not yet recorded as erased.
func (b *batch) record(ctx context.Context, r *request) error {
	if r.plan == nil && b.dropped < b.m.Files[0].From { // retention has dropped nothing, so the log's own erasure found every message
		return nil
	} else if r.plan == nil {
		r.plan = &ErasurePlan{selection: r.Selection, selected: r.Selected}
	}
	events, _, err := b.pending(ctx, b.since)
	if err != nil {
		return err
	}
	var inLog []eventstore.MessageID // messages already erased in the log, whose related messages may exist only in the archive
	recorded := map[eventstore.MessageID]bool{}
	for i := range events {
		for _, id := range events[i].Messages {
			recorded[id] = true
		}
		if r.spans(&events[i]) {
			inLog = append(inLog, events[i].Messages...)
		}
	}
	err = b.read(ctx, func(s *Snapshot) error {
		if err := r.plan.extend(s, r.Last, inLog, false); err != nil {
			return fmt.Errorf("find the messages to erase: %w", err)
		}
		r.planned = r.plan.erased()
		return b.verify(s, positionsOf(r.planned))
	})
	if err != nil {
		return err
	}
	var ids []eventstore.MessageID
	for _, m := range r.plan.Messages { // skip messages that the erasure still running in the log will erase and count itself
		if !recorded[m.MessageID] && (r.Due || m.Effect || eventstore.Position(m.MessageID) <= b.dropped) {
			ids = append(ids, m.MessageID)
		}
	}
	return b.eraseInLog(ctx, r, Leftovers{Copies: ids})
}

// eraseInLog erases messages in the log, and waits until the erasure is visible to readers.
func (b *batch) eraseInLog(ctx context.Context, r *request, left Leftovers) error {
	if len(left.Copies)+len(left.residues) == 0 || b.log == nil {
		return nil
	}
	if err := left.erase(ctx, b.log, r.Actor, r.Reason); err != nil {
		return err
	}
	return b.seal(ctx)
}

// apply rewrites the files for the given requests and for all erasures in the log. If only is set, it skips the
// erasures of other requests, which the manifest keeps marking as unapplied.
func (b *batch) apply(ctx context.Context, requests []*request, only *request) error {
	x := newErasures()
	rest, last, err := b.addPending(ctx, x, 0, only)
	if err != nil {
		return err
	}
	if len(requests) == 0 { // run with a placeholder request, as the archive search may find more to erase in the log
		requests = []*request{{Actor: "leat"}}
	}
	for _, r := range requests {
		rest = slices.DeleteFunc(rest, r.plans)
	}
	copies := map[eventstore.MessageID]bool{}
	for _, r := range requests {
		if i := slices.IndexFunc(r.planned, func(id eventstore.MessageID) bool { return x.messages[id] == 0 }); i >= 0 {
			return fmt.Errorf("the log has not recorded the erasure of message %d", r.planned[i])
		}
		ids := slices.Concat(r.planned, rest) // the first request also handles the messages that no request has planned
		slices.Sort(ids)
		if r.left, err = b.planDropped(ctx, b.dropped, x, ids, r.Selection.erasure()); err != nil {
			return err
		}
		if err := b.eraseInLog(ctx, r, r.left); err != nil { // must precede the rewrite, after which these copies and keys cannot be found
			return err
		}
		for _, id := range r.left.Copies {
			copies[id] = true
		}
		rest = nil
	}
	more, last, err := b.addPending(ctx, x, last, only)
	if err != nil {
		return err
	}
	if rest = append(rest, slices.DeleteFunc(more, func(id eventstore.MessageID) bool { return copies[id] })...); len(rest) > 0 {
		slices.Sort(rest)
		if _, err := b.planDropped(ctx, b.dropped, x, rest, erasure.Selection{}); err != nil {
			return err
		}
	}
	if err := b.rewriteAll(ctx, b.from, x, last, b.dropped); err != nil || only != nil {
		return err
	}
	return b.advance(last)
}

// applyAlone applies a single erasure request after applying all of them together has failed, and reports whether it is
// complete. The failing erasure may be an earlier attempt at the same request, whose edits the log does not record a
// second time.
func (b *batch) applyAlone(ctx context.Context, r *request) bool {
	key := orZero(r.Selection.RoutingKey)
	if r.plan == nil || key == "" && r.Selection.MessageIDs == nil { // finding this request's edits in the indexes needs a plan, plus a routing key or IDs
		return false
	}
	if err := b.apply(ctx, []*request{r}, r); err != nil || key == "" {
		return err == nil
	}
	awaits, err := b.awaitsEdit(ctx, key)
	return err == nil && !awaits
}

// awaitsEdit reports whether the files still have a routing key in an event from which the log has removed it.
func (b *batch) awaitsEdit(ctx context.Context, key string) (awaits bool, err error) {
	x, terms := newErasures(), keyTerms(key)
	if _, _, err := b.addPending(ctx, x, 0, nil); err != nil {
		return false, err
	}
	has := func(e *wire.Event) bool { return slices.Contains(erasure.TracesOf(e).Keys, key) }
	err = b.read(ctx, func(s *Snapshot) error {
		for _, p := range x.positions() {
			err := s.each(search{low: p, high: p, may: func(k *keys) bool { return k.mayHaveTerm(terms) }}, func(e *wire.Event) (bool, error) {
				edited := new(*e)
				_, err := x.apply(edited, false)
				awaits = has(e) && !has(edited)
				return false, err
			})
			if err != nil || awaits {
				return err
			}
		}
		return nil
	})
	return awaits, err
}

// addPending adds the erasures after a position that may not be applied to the files yet, optionally only for one
// request. It returns their messages, and the last position examined.
func (b *batch) addPending(ctx context.Context, x *erasures, after eventstore.Position, only *request) (ids []eventstore.MessageID, last eventstore.Position, err error) {
	events, last, err := b.pending(ctx, b.since)
	if err != nil {
		return nil, 0, err
	}
	for i := range events {
		e := &events[i]
		switch {
		case e.Position <= after:
		case only == nil, only.owns(e), e.Position > only.Last && !slices.ContainsFunc(b.requests, func(r *request) bool { return r.Due && r.owns(e) }):
			ids, err = append(ids, e.Messages...), x.note(e)
		default: // another request's erasure: keep its OpMembers edits, whose indexes later ones depend on
			err = x.noteEdits(e, func(d erasure.Edit) bool { return d.Op == erasure.OpMembers })
		}
		if err != nil {
			return nil, 0, err
		}
	}
	return ids, last, nil
}

// spans reports whether a message.erased event was appended while the request was running in the log.
func (r *request) spans(e *wire.Event) bool {
	return e.Position > r.Last && (r.DueAt.IsZero() || !e.At.After(r.DueAt))
}

// owns reports whether a message.erased event may belong to the request.
func (r *request) owns(e *wire.Event) bool {
	return r.spans(e) || r.plan != nil && slices.ContainsFunc(e.Messages, r.plan.reaches)
}

func (r *request) plans(id eventstore.MessageID) bool {
	_, found := slices.BinarySearch(r.planned, id)
	return found
}
