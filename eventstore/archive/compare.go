package archive

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/wire"
)

// Comparison says how the log of a broker relates to an archive.
type Comparison struct {
	Same   bool                          // the archive belongs to this log, so IDs refer to the same messages in both
	Erased map[eventstore.MessageID]bool // erased messages, whose files may not have been rewritten yet
}

// Compare compares the archive with the log of a broker.
func (r *Reader) Compare(ctx context.Context, from Source) (c Comparison, err error) {
	declared := map[int64]bool{}
	var applied eventstore.Position
	var (
		end    eventstore.ChainPoint
		damage damageList
	)
	err = r.Read(ctx, func(s *Snapshot) error {
		applied, s.skipped = s.Erased, nil // a skipped erasure would expose its messages
		if c.Erased, err = s.unapplied(); err != nil {
			return err
		}
		if s.skipped = &damage; len(s.files) > 0 {
			end = s.files[len(s.files)-1].cursor()
		}
		return s.each(search{high: s.Last, may: func(k *keys) bool { return len(k.Settings) > 0 }}, func(e *wire.Event) (bool, error) {
			for _, at := range declarationsOf(e) {
				declared[at] = true
			}
			return len(declared) == 0, nil
		})
	})
	if err != nil {
		return c, err
	}
	if c.Same, err = sharesChannel(ctx, from, declared); !c.Same && err == nil && damage.err() != nil { // the declarations may be in a damaged file
		_, err = verifyPage(ctx, from, end)
		if c.Same = err == nil; !c.Same {
			return c, damage.err()
		}
	} else if !c.Same {
		return c, err
	}
	dropped, err := lastDropped(ctx, from)
	if err != nil {
		return c, err
	}
	for e, err := range from.Events(ctx, eventstore.MessageErased, max(applied, dropped)+1) {
		if err != nil {
			return c, err
		}
		for _, id := range e.Messages {
			c.Erased[id] = true
		}
	}
	return c, nil
}

// unapplied returns the messages whose erasure the archive records, although an interrupted run has not rewritten their files.
func (s *Snapshot) unapplied() (map[eventstore.MessageID]bool, error) {
	erased := map[eventstore.MessageID]bool{}
	for _, id := range s.erasing {
		erased[id] = true
	}
	err := s.each(search{low: s.Erased + 1, high: s.Last, may: func(k *keys) bool { return len(k.Named) > 0 }}, func(e *wire.Event) (bool, error) {
		if e.Kind == string(eventstore.MessageErased) {
			for _, id := range e.Messages {
				erased[id] = true
			}
		}
		return true, nil
	})
	return erased, err
}
