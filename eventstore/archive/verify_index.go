package archive

import (
	"bytes"
	"fmt"
	"io"
	"slices"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/wire"
)

// verifyIndex builds the index of a file again, and compares it with what a reader would use. Anyone can give an index a
// valid checksum, and a false one would hide events from traces and erasures. It reports whether the file has an
// intact index.
func (f *File) verifyIndex(dir storage.Store) (indexed bool, err error) {
	stored, err := f.readIndex(dir)
	summary := f.readSummary()
	if err != nil || stored == nil && summary == nil {
		return false, err
	}
	return stored != nil, f.withVerified(dir, func(file io.ReaderAt) error {
		built, err := f.buildIndex(file)
		if err != nil {
			return fmt.Errorf("index %s: %w", f.Name, err)
		}
		same := func(a, b any) bool { return bytes.Equal(wire.MustAppend(nil, a), wire.MustAppend(nil, b)) }
		whole := built.summary()
		if summary != nil && !summary.detailed() {
			whole.details, summary.details = details{}, details{}
		}
		if stored != nil && !slices.ContainsFunc(stored.Blocks, func(b block) bool { return b.detailed() }) {
			stored.forgetDetails()
			built.forgetDetails()
		}
		if stored != nil && !same(stored, built) || summary != nil && !same(summary, whole) {
			return fmt.Errorf("the index of %s was changed, so erasures and traces can miss events: delete %s, and run leat archive --index", f.Name, f.indexName())
		}
		return nil
	})
}

// forgetDetails reduces the index to the fields that release 1.3.0 wrote.
func (x *index) forgetDetails() {
	x.Terms = nil
	for i := range x.Blocks {
		x.Blocks[i].details = details{}
	}
}
