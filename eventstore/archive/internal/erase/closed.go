package erase

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// ReceiptSource is a Source that can issue erasure receipts for a closed archive, which the log no longer appends to.
type ReceiptSource interface {
	writer.Source
	// Receipt records a rewritten archive file in the log, and returns the broker's confirmation that an erasure wrote
	// it (see eventstore.Store.ErasureReceipt).
	Receipt(ctx context.Context, r eventstore.ArchivedRange) (string, error)
}

// closedArchiveSource makes a rewriter ask for a receipt for each file.
type closedArchiveSource struct{ ReceiptSource }

// EraseClosed erases messages in a closed archive, and has the log confirm each rewritten file with a receipt.
func (w *Session) EraseClosed(ctx context.Context, from ReceiptSource, ids []domain.MessageID, r *Selection) (left Leftovers, err error) {
	m := w.Manifest
	recorded := newErasures()
	last := m.Last() + 1
	for e, err := range from.Events(ctx, eventstore.MessageErased, 0) {
		if err = cmp.Or(err, recorded.addEvent(&e)); err != nil {
			return left, fmt.Errorf("ask which messages were erased: %w", err)
		}
		last = max(last, e.Position)
	}
	x := newErasures()
	m.Erasing = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.Erasing, ids))))
	for _, id := range m.Erasing { // m.Erasing is saved with each rewritten file, so an interrupted call can resume
		x.erasedEventByMessage[id] = cmp.Or(recorded.erasedEventByMessage[id], last) // use the latest erasure's position if retention has dropped this message's erasure event
	}
	if left, err = w.planArchiveOnlyEdits(ctx, writer.Drop{To: m.Last()}, x, m.Erasing, r.toErasureSelection(), nil); err != nil {
		return left, err
	}
	source := closedArchiveSource{from}
	if err := w.rewriteAll(ctx, source, x, last, 0); err != nil {
		return left, err
	}
	if w.unerasedDamagedFiles.Err() == nil {
		m.Erasing = nil
	}
	left.Unsigned, err = signReceipts(ctx, m, source, w.Dir)
	return left, cmp.Or(err, w.unerasedDamagedFiles.Err())
}

// signReceipts requests signed replacements for erasure receipts that a broker without a signing key issued. It reports
// whether the archive has signed checkpoints and still has an unsigned receipt.
func signReceipts(ctx context.Context, m *layout.Manifest, from closedArchiveSource, dir storage.Store) (unsigned bool, err error) {
	lacks := func(f layout.File) bool { return f.Receipt != "" && !strings.Contains(f.Receipt, "\n\n") }
	for i := range m.Files {
		if f := &m.Files[i]; lacks(*f) {
			if f.Receipt, err = from.Receipt(ctx, f.Archived()); err != nil {
				return false, err
			}
		}
	}
	t, _, err := m.Files[len(m.Files)-1].OpenTree(dir)
	signed := len(t.Segments) > 0 && t.Segments[len(t.Segments)-1].Checkpoint != ""
	return signed && slices.ContainsFunc(m.Files, lacks), cmp.Or(err, m.Save(dir))
}

// ErasingLog is the access to a broker's log that an Eraser needs.
type ErasingLog interface {
	ReceiptSource
	ErasingSource
	// Published visits at least the message.published events at the given ascending positions, including those that
	// retention has kept. It returns the position from which the log is complete.
	Published(ctx context.Context, positions []domain.Position, visit func(*wire.Event)) (begin domain.Position, err error)
}

// Plan plans an erasure outside of a broker: it also checks the files, and looks the messages up in the log.
func (w *Session) Plan(ctx context.Context, log ErasingLog, selection Selection, list bool) (*ErasurePlan, error) {
	plan, err := Plan(ctx, w.Reader, selection, list)
	if err != nil {
		return nil, err
	}
	skipping, skipped := layout.SkipDamaged(ctx)
	err = w.Reader.Read(skipping, func(s *lookup.Snapshot) error {
		_, err := lookup.VerifyFiles(s, PositionsOf(Targets(plan)))
		return err
	})
	plan.Damaged = joinDamage([]error{plan.Damaged, skipped()})
	return plan, cmp.Or(err, plan.lookUpMessagesInLog(ctx, log))
}

// ApplyClosed applies a plan to a closed archive, and erases its leftovers in the log.
func (w *Session) ApplyClosed(ctx context.Context, log ErasingLog, plan *ErasurePlan, reason string) (left Leftovers, err error) {
	ids := slices.Concat(Targets(plan), plan.selected) // a message without its payload may still have its routing key
	left, err = w.EraseClosed(ctx, log, ids, &plan.selection)
	if err != nil && !layout.IsDamage(err) { // despite damage, the intact files have lost the keys, so a later run could not find them
		return left, err
	}
	left.Copies = slices.DeleteFunc(left.Copies, func(id domain.MessageID) bool { return !plan.unusedIDs.isUnused(id) })
	if w.Manifest.Last() >= plan.unusedIDs.droppedBefore { // after a restore, the log has other messages at the same offsets
		left.residues = slices.DeleteFunc(left.residues, func(r erasure.Residue) bool { return r.Kind != "key" })
	}
	return left, cmp.Or(left.erase(ctx, log, "", reason), err, plan.Damaged)
}

// ApplyPlan applies a plan to an archive that the log continues. others means that only earlier erasures have failed, which
// leat archive reports.
func (w *Session) ApplyPlan(ctx context.Context, log ErasingLog, plan *ErasurePlan, end domain.Position, reason string) (_ Leftovers, others bool, err error) {
	r := &Request{Selection: plan.selection, Last: max(end, plan.searchedTo), Reason: reason, Due: true, plan: plan}
	done, err := w.execute(ctx, log, []*Request{r})
	if len(done) > 0 {
		return r.leftovers, err != nil, nil
	}
	return r.leftovers, false, err
}

// unusedLogIDs tells which IDs are unused in the log. After an undetected restore, the log reuses the IDs of archived
// messages for new ones, which must not be erased.
type unusedLogIDs struct {
	droppedBefore domain.Position      // retention has dropped events before this position; missing IDs there count as unused
	skipped       [][2]domain.Position // position ranges that restores have skipped
}

// isUnused reports whether an ID that has no event is really unused in the log. If not, it may belong to a copy of
// another message.
func (m *unusedLogIDs) isUnused(id domain.MessageID) bool {
	p := domain.Position(id)
	return p < m.droppedBefore || slices.ContainsFunc(m.skipped, func(s [2]domain.Position) bool { return s[0] <= p && p <= s[1] })
}

// lookUpMessagesInLog looks up the plan's messages in the log. An event counts as the same only if its timestamp matches.
func (plan *ErasurePlan) lookUpMessagesInLog(ctx context.Context, log ErasingLog) error {
	lost := map[domain.Position]*PlannedMessage{}
	positions := make([]domain.Position, len(plan.Messages))
	for i := range plan.Messages {
		positions[i] = domain.Position(plan.Messages[i].MessageID)
		lost[positions[i]] = &plan.Messages[i]
	}
	var reused domain.Position
	begin, err := log.Published(ctx, positions, func(e *wire.Event) {
		if m := lost[e.Position]; m != nil && m.publishedAt.Equal(e.At) {
			delete(lost, e.Position)
		} else if m != nil {
			reused = cmp.Or(reused, e.Position)
		}
	})
	if err != nil {
		return err
	}
	plan.unusedIDs.droppedBefore = min(begin, cmp.Or(reused, begin))
	missing, err := writer.ReadExtent(ctx, log)
	if err != nil {
		return err
	}
	plan.unusedIDs.skipped = missing.Undone
	for _, m := range lost {
		m.Lost = true
		m.Foreign = m.Foreign || !plan.unusedIDs.isUnused(m.MessageID)
	}
	return nil
}
