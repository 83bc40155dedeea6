package writer

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"leat/eventstore"
	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// concurrentSource is a Source that is safe for concurrent use. A busy broker serves many requests at once, so an archiver
// that does one thing at a time gets too small a share of the CPU to keep up.
type concurrentSource interface {
	// Concurrency returns how many files may be read from the log at once.
	Concurrency() int
}

// Concurrency returns how many files may be written at once.
func Concurrency(from Source) int {
	if source, ok := from.(concurrentSource); ok {
		return max(1, source.Concurrency())
	}
	return 1
}

// Goal says when Extend stops. Under load, it may never reach the end of the log's hash chain.
type Goal struct {
	Sealed domain.Position // what Source.Seal has returned; 0 is no limit
	GoesOn func() bool     // reports whether to write another file beyond Sealed; may be nil
	// AfterFile is called when a file has joined the manifest, and may rewrite the listed files. Its error stops Extend. It may be nil.
	AfterFile func() error
}

func (g Goal) reachedAt(p domain.Position) bool {
	return g.Sealed > 0 && p >= g.Sealed && (g.GoesOn == nil || !g.GoesOn())
}

// Extend adds files to the archive, up to a goal or the end of the log's hash chain.
func Extend(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, format codec.Format, goal Goal,
	progress func(done, end domain.Position),
) (added int, err error) {
	ctx, cancel := context.WithCancel(ctx)
	x := extension{manifest: m, from: from, dir: dir, progress: progress, afterFile: goal.AfterFile}
	err = x.run(ctx, format, goal)
	cancel()
	for _, result := range x.pending { // these follow a failed file. Erasures would not reach them
		w := <-result
		err = errors.Join(err, w.file.Remove(dir))
	}
	return x.added, err
}

// extension writes a file for each page of the log's hash chain, and adds the files to the manifest in order.
type extension struct {
	manifest  *layout.Manifest
	from      Source
	dir       storage.Store
	progress  func(done, end domain.Position)
	afterFile func() error
	pending   []chan written // the files that are not in the manifest yet
	added     int
}

type written struct {
	file   layout.File
	logEnd domain.Position
	err    error
}

func (x *extension) run(ctx context.Context, format codec.Format, goal Goal) error {
	concurrency := Concurrency(x.from)
	for cursor, more := x.manifest.End(), true; more; {
		page, export, err := NextPage(ctx, x.from, cursor)
		err = cmp.Or(err, faultError(page.Faults))
		if err != nil || page.Seals == 0 {
			return cmp.Or(x.commit(ctx, 0), err)
		}
		x.begin(ctx, format, &page, export)
		if err := x.commit(ctx, concurrency-1); err != nil {
			return err
		}
		cursor = page.End
		more = page.More && !goal.reachedAt(page.End.To)
	}
	return x.commit(ctx, 0)
}

// begin starts to copy the events of a page to a file.
func (x *extension) begin(ctx context.Context, format codec.Format, page *domain.ChainPage, export eventstore.ExportFunc) {
	f := layout.File{
		Format: format, From: page.Begin.To + 1, To: page.End.To,
		Seal: page.End.Seal, Digest: page.End.Digest, Previous: page.Begin.Digest, Writer: x.manifest.Writer, Missing: page.Missing,
	}
	first := len(x.manifest.Files)+len(x.pending) == 0
	result := make(chan written, 1)
	x.pending = append(x.pending, result)
	go func() {
		err := copyFromLog(ctx, &f, x.from, export, x.dir, page.Events, first)
		result <- written{f, page.Settled, err}
	}()
}

// commit records the finished files in the manifest and in the log. It waits while more than limit files are pending.
func (x *extension) commit(ctx context.Context, limit int) error {
	for len(x.pending) > limit || len(x.pending) > 0 && len(x.pending[0]) > 0 {
		w := <-x.pending[0]
		x.pending = x.pending[1:]
		if w.err != nil {
			return fmt.Errorf("archive positions %d to %d: %w", w.file.From, w.file.To, w.err)
		}
		x.manifest.Files = append(x.manifest.Files, w.file)
		if err := x.manifest.SaveEnd(x.dir); err != nil {
			return fmt.Errorf("write the manifest: %w", err)
		}
		if err := Note(ctx, x.from, &w.file); err != nil {
			return err
		}
		x.added++
		x.progress(w.file.To, w.logEnd)
		if x.afterFile != nil {
			if err := x.afterFile(); err != nil {
				return err
			}
		}
	}
	return nil
}
