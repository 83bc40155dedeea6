package archive

import (
	"context"
	"fmt"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// erased maps each erased message to the position of its message.erased event.
type erased map[eventstore.MessageID]eventstore.Position

// note adds the messages of a message.erased event.
func (gone erased) note(e *wire.Event) {
	if e.Kind == string(eventstore.MessageErased) {
		for _, id := range e.Messages {
			gone[id] = e.Position
		}
	}
}

// headers returns the headers of an erased message, with the same bytes as in the log.
func (gone erased) headers(e *wire.Event) string {
	return fmt.Sprintf(`{"leat-erased": %d}`, gone[eventstore.MessageID(e.Position)])
}

// holds reports whether an event still has the contents of an erased message.
func (gone erased) holds(e *wire.Event) bool {
	return e.Kind == string(eventstore.MessagePublished) && gone[eventstore.MessageID(e.Position)] > 0 &&
		(len(e.Bytes()) > 0 || string(e.Headers) != gone.headers(e))
}

// erase removes the contents of erased messages from the files of the archive. since is the last
// position of the archive before this run.
func (m *Manifest) erase(ctx context.Context, from Source, dir string, since eventstore.Position) error {
	gone, last := erased{}, m.last()
	for _, f := range m.Files { // an earlier run may have ended before its erasures
		if f.To <= m.Erased || f.To > since {
			continue
		}
		err := f.each(dir, func(e *wire.Event, _ []byte) error {
			gone.note(e)
			return nil
		})
		if err != nil {
			return err
		}
	}
	for e, err := range from.Events(ctx, eventstore.MessageErased, max(since, m.Erased)+1) {
		if err != nil {
			return fmt.Errorf("ask which messages were erased: %w", err)
		}
		gone.note(&e)
		last = max(last, e.Position)
	}
	for i := range m.Files {
		if err := m.rewrite(ctx, from, dir, i, gone, last); err != nil {
			return fmt.Errorf("erase messages in %s: %w", m.Files[i].Name, err)
		}
	}
	if m.Erased == last {
		return nil
	}
	m.Erased = last
	return m.save(dir)
}

// rewrite writes a file anew if it has erased messages. The old file stays until the manifest
// names the new one. The log gets the digest of the new file.
func (m *Manifest) rewrite(ctx context.Context, from Source, dir string, i int, gone erased, last eventstore.Position) error {
	old := m.Files[i]
	if !old.mayHold(gone) {
		return nil
	}
	found := false
	err := old.each(dir, func(e *wire.Event, _ []byte) error {
		if found = gone.holds(e); found {
			return errStop
		}
		return nil
	})
	if !found {
		return err
	}
	return m.redact(ctx, from, dir, i, last, func(e *wire.Event, _ bool) bool {
		if !gone.holds(e) {
			return false
		}
		e.Content = wire.NewContent(nil, e.ContentType, []byte(gone.headers(e)))
		return true
	})
}

// mayHold reports whether messages of the file's range were erased.
func (f *File) mayHold(gone erased) bool {
	for id := range gone {
		if position := eventstore.Position(id); position >= f.From && position <= f.To {
			return true
		}
	}
	return false
}
