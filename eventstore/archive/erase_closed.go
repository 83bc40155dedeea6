package archive

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// ReceiptSource is a Source that can issue erasure receipts for a closed archive, which the log no longer appends to.
type ReceiptSource interface {
	Source
	// Receipt records a rewritten archive file in the log, and returns the broker's confirmation that an erasure wrote
	// it (see eventstore.Store.ErasureReceipt). It returns "" if the broker is too old to issue one.
	Receipt(ctx context.Context, r eventstore.ArchivedRange) (string, error)
}

type closedSource struct{ ReceiptSource }

func (s closedSource) receipt(ctx context.Context, f *File) (string, error) {
	receipt, err := s.Receipt(ctx, f.archived())
	if err == nil && receipt == "" {
		err = errors.New("the broker is too old to confirm it: upgrade it")
	}
	return receipt, err
}

// lastErasure returns the position up to which the files may show erasures of the log.
func (m *Manifest) lastErasure() eventstore.Position {
	last := m.Erased
	for _, f := range m.Files {
		if f.Receipt != "" {
			last = max(last, f.Erased)
		}
	}
	return last
}

// CheckErasable verifies that the archive is writable, belongs to this log and has no damaged files. It reports whether
// the archive is closed, meaning that the log can no longer append to it.
func CheckErasable(ctx context.Context, from Source, dir string) (closed bool, err error) {
	store, m, damage, err := openDamaged(ctx, dir)
	if err == nil {
		err = damage.err()
	}
	if err != nil {
		return false, err
	}
	w := newSession(from, store)
	defer w.close()
	ends := make([]eventstore.Position, len(m.Files))
	for i := range m.Files {
		ends[i] = m.Files[i].To
	}
	if err := w.reader.Read(ctx, func(s *Snapshot) error { return w.verify(s, ends) }); err != nil {
		return false, err
	}
	return w.check(ctx, &guard{from: from, erasing: true})
}

// checkSameLog checks that the log and the archive have a channel in common, by comparing declaration timestamps.
// Unlike events and their digests, these survive retention and restores.
func (w *session) checkSameLog(ctx context.Context) error {
	declared := map[int64]bool{}
	damage, err := w.readIntact(ctx, func(s *Snapshot) error {
		return s.each(search{high: s.Last, may: func(k *keys) bool { return len(k.Settings) > 0 }}, func(e *wire.Event) (bool, error) {
			for _, at := range declarationsOf(e) {
				declared[at] = true
			}
			return true, nil
		})
	})
	if err != nil {
		return err
	}
	if shared, err := sharesChannel(ctx, w.from, declared); shared || err != nil {
		return err
	}
	return cmp.Or(damage, fmt.Errorf("%s is the archive of another log: if its broker is gone, restore it with leat restore, and erase there", w.dir))
}

func sharesChannel(ctx context.Context, from Source, declared map[int64]bool) (bool, error) {
	for _, kind := range []eventstore.Kind{eventstore.ChannelDeclared, eventstore.CatalogSnapshot} {
		for e, err := range from.Events(ctx, kind, 0) {
			if err != nil || slices.ContainsFunc(declarationsOf(&e), func(at int64) bool { return declared[at] }) {
				return err == nil, err
			}
		}
	}
	return false, nil
}

// declarationsOf returns when the channels in an event were declared.
func declarationsOf(e *wire.Event) (times []int64) {
	type row struct {
		At time.Time `json:"declared_at"`
	}
	var data struct {
		row
		Table string `json:"table"`
		Rows  []row  `json:"rows"`
	}
	declared := e.Kind == string(eventstore.ChannelDeclared)
	if !declared && e.Kind != string(eventstore.CatalogSnapshot) || json.Unmarshal(e.Data, &data) != nil {
		return nil
	}
	if declared {
		return []int64{cmp.Or(data.At, e.At).UnixMicro()}
	}
	for _, r := range data.Rows {
		if data.Table == "channels" && !r.At.IsZero() {
			times = append(times, r.At.UnixMicro())
		}
	}
	return times
}

// EraseClosed erases messages, and other data that matches a selection, in an archive that the log no longer appends
// to. It also completes an interrupted call. The log's other erasures do not apply, because the log may have diverged
// from the archive. Each rewritten file gets a receipt.
func EraseClosed(ctx context.Context, from ReceiptSource, dir string, ids []eventstore.MessageID, r Selection) (left Leftovers, err error) {
	err = (&guard{from: from, erasing: true}).edit(ctx, dir, func(dir storage.Store, m *Manifest) error {
		w := m.session(from, dir)
		defer w.close()
		left, err = w.eraseClosed(ctx, from, ids, &r)
		return err
	})
	return left, err
}

func (w *session) eraseClosed(ctx context.Context, from ReceiptSource, ids []eventstore.MessageID, r *Selection) (left Leftovers, err error) {
	m := w.m
	recorded, last := newErasures(), m.last()+1
	for e, err := range from.Events(ctx, eventstore.MessageErased, 0) {
		if err = cmp.Or(err, recorded.note(&e)); err != nil {
			return left, fmt.Errorf("ask which messages were erased: %w", err)
		}
		last = max(last, e.Position)
	}
	x := newErasures()
	m.Erasing = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.Erasing, ids))))
	for _, id := range m.Erasing { // m.Erasing is saved with each rewritten file, so an interrupted call can resume
		x.messages[id] = cmp.Or(recorded.messages[id], last) // use the latest erasure's position if retention has dropped this message's erasure event
	}
	if left, err = w.planDropped(ctx, m.last(), x, m.Erasing, r.erasure(), nil); err != nil {
		return left, err
	}
	source := closedSource{from}
	if err := w.rewriteAll(ctx, source, x, last, 0); err != nil {
		return left, err
	}
	if w.unapplied.err() == nil {
		m.Erasing = nil
	}
	left.Unsigned, err = m.signReceipts(ctx, source, w.dir)
	return left, cmp.Or(err, w.unapplied.err())
}

// signReceipts requests signed replacements for erasure receipts that a broker without a signing key issued. It reports
// whether the archive has signed checkpoints and still has an unsigned receipt.
func (m *Manifest) signReceipts(ctx context.Context, from closedSource, dir storage.Store) (unsigned bool, err error) {
	lacks := func(f File) bool { return f.Receipt != "" && !strings.Contains(f.Receipt, "\n\n") }
	for i := range m.Files {
		if f := &m.Files[i]; lacks(*f) {
			if f.Receipt, err = from.receipt(ctx, f); err != nil {
				return false, err
			}
		}
	}
	t, _, err := m.Files[len(m.Files)-1].openTree(dir)
	signed := len(t.Segments) > 0 && t.Segments[len(t.Segments)-1].Checkpoint != ""
	return signed && slices.ContainsFunc(m.Files, lacks), cmp.Or(err, m.save(dir))
}
