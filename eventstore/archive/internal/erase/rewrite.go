package erase

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"sync"

	"leat/eventstore"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/writer"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// rewriter applies erasures to files, and destroys the salts of the replaced values. An old file is kept until the manifest
// lists the new one. The log records the new file's digest, and the proofs of erasure for the messages that it has dropped.
type rewriter struct {
	manifest  *layout.Manifest
	log       writer.Source
	dir       storage.Store
	erasures  *erasures
	erasedTo  domain.Position // the erasures are those up to this position
	droppedTo domain.Position
}

// rewrite is the new version of one file.
type rewrite struct {
	index      int // in the manifest
	old, next  layout.File
	tree       layout.TreeFile
	segments   tree.Segments
	unrecorded []tree.Rewrite // the changes of messages that the log has dropped
	err        error
}

// rewriteFiles writes new versions of some files at the same time, and then puts them into the manifest in the given order.
func (w *rewriter) rewriteFiles(ctx context.Context, indexes []int) error {
	var rewrites []*rewrite
	for _, i := range indexes {
		rewrites = append(rewrites, w.prepare(i))
	}
	var writing sync.WaitGroup
	for _, r := range rewrites {
		if r.err == nil {
			writing.Go(func() { r.err = w.write(r) })
		}
	}
	writing.Wait()
	for i, r := range rewrites {
		if err := w.commit(ctx, r); err != nil {
			for _, unlisted := range rewrites[i+1:] { // later erasures would not reach these
				_ = unlisted.next.Remove(w.dir) // if this fails too, the next run's sweep removes the file
			}
			return fmt.Errorf("erase messages in %s: %w", r.old.Name, err)
		}
	}
	return nil
}

func (w *rewriter) prepare(i int) *rewrite {
	old := w.manifest.Files[i]
	r := &rewrite{index: i, old: old, next: old}
	r.next.Erased = max(w.erasedTo, old.Erased+1) // the rewritten file needs a different name
	r.next.Receipt = ""
	r.next.Writer = w.manifest.Writer
	r.next.Name = r.next.WantedName()
	r.tree, r.segments, r.err = old.OpenTree(w.dir)
	return r
}

func (w *rewriter) write(r *rewrite) error {
	if err := r.old.Verify(w.dir); err != nil {
		return err
	}
	err := r.next.Pack(w.dir, r.old.Events, func(lines io.Writer) error {
		return r.old.Each(w.dir, func(e *wire.Event, line []byte) error {
			changed, rewrites, err := redactEvent(r.segments, e, w.erasures)
			if err != nil {
				return err
			}
			if e.Position <= w.droppedTo && e.Kind == string(eventstore.MessagePublished) {
				r.unrecorded = append(r.unrecorded, rewrites...)
			}
			line = append(slices.Clip(line), '\n')
			if changed {
				line = e.AppendLine(nil)
			}
			_, err = lines.Write(line)
			return err
		})
	})
	if err != nil {
		return err
	}
	for i, s := range r.segments {
		s.SaveSalts()
		r.tree.Segments[i] = s.Stored
	}
	return r.next.SaveTree(w.dir, &r.tree)
}

func (w *rewriter) commit(ctx context.Context, r *rewrite) (err error) {
	if r.err != nil {
		return r.err
	}
	if err := recordRewrites(ctx, w.log, r.unrecorded); err != nil {
		return err
	}
	if closed, ok := w.log.(closedArchiveSource); ok { // get the file's erasure receipt now, so that the archive verifies even if the run stops
		if r.next.Receipt, err = closed.Receipt(ctx, r.next.Archived()); err != nil {
			return err
		}
	}
	return writer.Supersede(ctx, w.manifest, w.log, w.dir, r.index, &r.next)
}

func redactEvent(open tree.Segments, e *wire.Event, x *erasures) (changed bool, added []tree.Rewrite, err error) {
	s := open.At(e.Position)
	before := *e
	if changed, err := x.apply(e, s == nil); !changed {
		return false, nil, err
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
func recordRewrites(ctx context.Context, from writer.Source, rewrites []tree.Rewrite) error {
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
