package verify

import (
	"bytes"
	"fmt"
	"io"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Index builds the index and the filter of a file again, and compares them with what a reader would use. Anyone can give them
// valid checksums, and false ones would hide events from traces, searches and erasures. storedFilter comes from filter.Digests.
// Index reports whether the file has an intact index, and an intact filter unless an earlier release has indexed it.
func Index(f *layout.File, dir storage.Store, storedFilter domain.Digest) (indexed bool, err error) {
	stored, err := f.ReadIndex(dir)
	summary := f.ReadSummary()
	hasFilter := storedFilter != domain.Digest{}
	if err != nil || stored == nil && summary == nil && !hasFilter {
		return false, err
	}
	lostFilter := !hasFilter && (f.Filter != "" || summary != nil && summary.Version == index.CurrentVersion)
	return stored != nil && !lostFilter, f.WithVerified(dir, func(file io.ReaderAt) error {
		r := &rebuilt{file: f, content: file}
		if hasFilter {
			if err := r.build(index.CurrentVersion); err != nil {
				return err
			} else if filter.DigestOf(f.Filtered(), r.terms) != storedFilter {
				return changedError("filter", f, f.Filtered().IndexName())
			}
		}
		if summary != nil {
			if err := r.checkSummary(summary); err != nil {
				return err
			}
		}
		if stored == nil {
			return nil
		}
		return r.checkIndex(stored)
	})
}

func changedError(what string, f *layout.File, name string) error {
	return fmt.Errorf("the %s of %s was changed, so erasures and traces can miss events: delete %s, and run leat archive --index", what, f.Name, name)
}

// rebuilt is the index of a file, in the version that was last asked for. An interrupted run can leave the summary in another
// version than the index.
type rebuilt struct {
	file    *layout.File
	content io.ReaderAt
	version int
	index   *index.Index
	terms   []filter.Term
}

func (r *rebuilt) build(version int) (err error) {
	if version != index.CurrentVersion {
		version = index.KeysVersion // any other is compared without its details
	}
	if version == r.version {
		return nil
	}
	r.version = version
	if r.index, r.terms, err = r.file.BuildIndexVersion(r.content, version); err != nil {
		return fmt.Errorf("index %s: %w", r.file.Name, err)
	}
	return nil
}

func (r *rebuilt) checkSummary(summary *index.Keys) error {
	if err := r.build(summary.Version); err != nil {
		return err
	}
	whole := r.index.Summary()
	if !summary.Detailed() {
		whole.Details = index.Details{}
		summary.Details = index.Details{}
	}
	if !summary.ListsKinds() {
		whole.Kinds = nil
	}
	return r.compare(summary, whole)
}

// checkIndex must come last, because it changes the rebuilt index.
func (r *rebuilt) checkIndex(stored *index.Index) error {
	version := 0
	for i := range stored.Blocks {
		if b := &stored.Blocks[i]; b.Detailed() {
			version = b.Version
		}
	}
	if err := r.build(version); err != nil {
		return err
	}
	if version == 0 {
		stored.ForgetDetails()
		r.index.ForgetDetails()
	}
	if !stored.ListsKinds() {
		r.index.ForgetKinds()
	}
	return r.compare(stored, r.index)
}

func (r *rebuilt) compare(stored, built any) error {
	if !bytes.Equal(wire.MustAppend(nil, stored), wire.MustAppend(nil, built)) {
		return changedError("index", r.file, r.file.IndexName())
	}
	return nil
}
