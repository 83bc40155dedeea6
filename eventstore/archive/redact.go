package archive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// redact rewrites file i by calling edit on its events, and destroys the salts of the replaced values. edit gets
// limited=true for an event sealed by an earlier release, and may then erase only its payload and headers. The old file
// is kept until the manifest lists the new one. The log records the new file's digest, and the proofs of erasure for
// the messages that it no longer has (positions <= dropped).
func (m *Manifest) redact(ctx context.Context, from Source, dir storage.Store, i int, last, dropped eventstore.Position,
	edit func(e *wire.Event, limited bool) (changed bool),
) error {
	old := m.Files[i]
	if err := old.verify(dir); err != nil {
		return err
	}
	t, open, err := old.openTree(dir)
	if err != nil {
		return err
	}
	var unrecorded []tree.Rewrite
	f := old
	f.Erased, f.Receipt = max(last, old.Erased+1), "" // the rewritten file needs a different name
	f.Writer = m.writer
	f.Name = f.name()
	err = f.pack(dir, old.Events, func(w io.Writer) error {
		return old.each(dir, func(e *wire.Event, line []byte) error {
			changed, rewrites, err := redactEvent(open, e, edit)
			if err != nil {
				return err
			}
			if e.Position <= dropped && e.Kind == string(eventstore.MessagePublished) {
				unrecorded = append(unrecorded, rewrites...)
			}
			if line = append(slices.Clip(line), '\n'); changed {
				line = e.AppendLine(nil)
			}
			_, err = w.Write(line)
			return err
		})
	})
	if err != nil {
		return err
	}
	for i, s := range open {
		s.SaveSalts()
		t.Segments[i] = s.Stored
	}
	if err := f.saveTree(dir, &t); err != nil {
		return err
	}
	if err := recordRewrites(ctx, from, unrecorded); err != nil {
		return err
	}
	if closed, ok := from.(closedSource); ok { // get the file's erasure receipt now, so that the archive verifies even if the run stops
		if f.Receipt, err = closed.receipt(ctx, &f); err != nil {
			return err
		}
	}
	return m.supersede(ctx, from, dir, i, &f)
}

// supersede puts a rewritten file in the place of an old one, which it deletes.
func (m *Manifest) supersede(ctx context.Context, from Source, dir storage.Store, i int, f *File) error {
	old := m.Files[i]
	m.Files[i] = *f
	if err := m.save(dir); err != nil {
		return fmt.Errorf("write the manifest: %w", err)
	}
	return errors.Join(note(ctx, from, f), old.remove(dir))
}

func redactEvent(open tree.Segments, e *wire.Event, edit func(*wire.Event, bool) bool) (changed bool, added []tree.Rewrite, err error) {
	s, before := open.At(e.Position), *e
	if !edit(e, s == nil) {
		return false, nil, nil
	}
	if s != nil {
		if commitments, member := s.Current(&before); member {
			earlier := len(s.Rewrites)
			err = s.Redact(commitments, e)
			added = s.Rewrites[earlier:]
		}
	}
	return true, added, err
}

// recordRewrites records in the broker's log which fields an erasure rewrote in events that exist only in the archive.
// Without that record, a Merkle proof cannot disclose the parts of those fields that were not erased, such as a
// message's cause IDs that were hashed together with an erased dedup ID.
func recordRewrites(ctx context.Context, from Source, rewrites []tree.Rewrite) error {
	log, ok := from.(interface {
		NoteRewrites(ctx context.Context, rewrites json.RawMessage) error
	})
	if !ok || len(rewrites) == 0 {
		return nil
	}
	text, err := json.Marshal(rewrites)
	if err != nil {
		return err
	}
	return log.NoteRewrites(ctx, text)
}
