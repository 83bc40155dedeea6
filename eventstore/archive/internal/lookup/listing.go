package lookup

import (
	"context"
	"iter"
	"reflect"
	"slices"
	"sync/atomic"

	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/internal/tree"
)

// groupFiles is how many consecutive files share a summary, by which a lookup skips all of them at once.
const groupFiles = 256

// indexedFile is what a Reader knows of a file.
type indexedFile struct {
	*layout.File
	inPart  bool                       // File points into the entries of a part, and so keeps all of them in memory
	summary atomic.Pointer[index.Keys] // nil: no summary, so the index must be read
}

// fileList is the files of one version of the manifest. Snapshots share it, so a change makes a new one.
type fileList struct {
	files  []*indexedFile
	groups []group // of all files but the last few
}

// group describes groupFiles files.
type group struct {
	summary *index.Keys // nil: one of the files has none
	hasGaps bool
	stale   bool
}

// Listing returns the current manifest. It shares the entries with the Reader's lookups.
func (r *Reader) Listing(ctx context.Context) (*layout.Listing, error) {
	if err := r.manifestSlot.acquire(ctx, nil); err != nil {
		return nil, err
	}
	defer r.manifestSlot.release()
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.refresh(r.stalls.watch(ctx, func() {}))
	return r.listing, err
}

// KeepSpare makes the Reader's listings repairable from now on.
func (r *Reader) KeepSpare() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listing = layout.NewRepairableListing()
}

// Loaded returns the manifest as it was last read.
func (r *Reader) Loaded() *layout.Listing {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.listing
}

// Current returns a copy of the manifest that the last lookup has used.
func (r *Reader) Current() *layout.Manifest { return new(r.Loaded().Manifest()) }

// stampedListing is a listing, and the storage.Stamp that manifest.json had just before it was read.
type stampedListing struct {
	listing *layout.Listing
	stamp   string
}

// refresh reads the manifest, unless it is known to be unchanged. The caller holds mu.
func (r *Reader) refresh(ctx context.Context) error {
	stamp := storage.Stamp(r.dir, layout.ManifestName)
	if stamp != "" && r.lastRead.stamp == stamp && r.lastRead.listing == r.listing {
		return nil
	}
	l, err := r.listing.Refresh(r.dir.With(ctx))
	if err == nil {
		r.listing = l
		r.lastRead = stampedListing{l, stamp}
	}
	return err
}

// snapshotOfListing returns a Snapshot of the manifest as it was last read. The caller holds mu.
func (r *Reader) snapshotOfListing(ctx context.Context) *Snapshot {
	if r.listing != r.listed {
		r.takeListing()
	}
	s := &Snapshot{
		ctx: ctx, dir: countingStore{r.dir.With(ctx), &r.Bytes}, fileList: r.fileList, listing: r.listing, reader: r, skippedDamagedFiles: layout.SkippedIn(ctx),
		channels: map[string][]*Channel{}, trees: map[int]tree.Segments{},
	}
	s.Erased, s.pendingErasureIDs = r.listing.Erasures()
	if len(s.files) > 0 {
		s.Last = s.files[len(s.files)-1].To
	}
	s.First = s.Last + 1
	if i := slices.IndexFunc(s.files, func(f *indexedFile) bool { return !f.Kept() }); i >= 0 {
		s.First = s.files[i].From
	}
	return s
}

// takeListing brings the list up to date with the listing. It does not look into the parts that are unchanged.
func (r *Reader) takeListing() {
	all, inParts := r.listing.Len()
	r.resizeList(all)
	var runs []run
	i := 0
	for files := range r.listing.Runs() {
		runs = append(runs, run{i, &files[0]})
		unchanged := len(runs) <= len(r.listedRuns) && r.listedRuns[len(runs)-1] == runs[len(runs)-1]
		for n := 0; !unchanged && n < len(files); n++ {
			r.take(i+n, &files[n], i < inParts)
		}
		i += len(files)
	}
	r.summarizeGroups()
	r.listed = r.listing
	r.listedRuns = runs
}

// run identifies one of layout.Listing.Runs, and its place in the list.
type run struct {
	at    int
	first *layout.File
}

// take puts an entry into the list. An unchanged file stays as it is, for the caches' sake, unless it would keep a replaced part
// in memory. One with the same events and summary keeps its index.
func (r *Reader) take(i int, entry *layout.File, inPart bool) {
	old := r.files[i]
	if old != nil && (old.File == entry || !old.inPart && reflect.DeepEqual(old.File, entry)) {
		return
	}
	if !inPart { // or each entry would keep its own version of manifest.json in memory
		entry = new(*entry)
	}
	f := &indexedFile{File: entry, inPart: inPart}
	r.files[i] = f
	if old != nil && old.SHA256 == entry.SHA256 && reflect.DeepEqual(old.Summary(), entry.Summary()) {
		f.summary.Store(old.summary.Load())
		return
	}
	f.summary.Store(entry.Summary())
	if old != nil { // the file or its index was replaced, so drop cached events, which may hold erased data
		r.evictEvents()
		r.indexes.remove(old.SHA256)
	}
	if i/groupFiles < len(r.groups) {
		r.groups[i/groupFiles].stale = true
	}
}

// resizeList replaces the list with a copy that has room for some number of files.
func (r *Reader) resizeList(files int) {
	old := r.fileList
	r.fileList = fileList{files: make([]*indexedFile, files), groups: make([]group, files/groupFiles)}
	copy(r.files, old.files)
	for i := copy(r.groups, old.groups); i < len(r.groups); i++ {
		r.groups[i].stale = true
	}
}

func (r *Reader) summarizeGroups() {
	for n := range r.groups {
		if !r.groups[n].stale {
			continue
		}
		files := r.files[n*groupFiles:][:groupFiles]
		summary := index.Union(func(yield func(*index.Keys) bool) {
			for _, f := range files {
				if !yield(f.Summary()) {
					return
				}
			}
		})
		r.groups[n] = group{summary: summary, hasGaps: slices.ContainsFunc(files, func(f *indexedFile) bool { return len(f.Missing) > 0 })}
	}
}

// filesFor yields the files in a search's range, in its direction, unless their summaries rule them out.
func (s *Snapshot) filesFor(q Search) iter.Seq[*indexedFile] {
	mayBeIn := func(g *group) bool { return g.summary == nil || q.May(g.summary) }
	return func(yield func(*indexedFile) bool) {
		for f := range s.filesIn(s.fileIndexAt(q.Low), s.fileIndexAt(q.High), q.backwards, mayBeIn) {
			if summary := f.summary.Load(); (summary == nil || q.May(summary)) && !yield(f) {
				return
			}
		}
	}
}

// filesIn yields the files with the numbers from first to last, apart from those of the groups that wanted rejects.
func (s *Snapshot) filesIn(first, last int, backwards bool, wanted func(*group) bool) iter.Seq[*indexedFile] {
	end := min(last+1, len(s.files))
	return func(yield func(*indexedFile) bool) {
		low, high := first/groupFiles, (end-1)/groupFiles
		for step := 0; first < end && step <= high-low; step++ {
			n := low + step
			if backwards {
				n = high - step
			}
			if n < len(s.groups) && !wanted(&s.groups[n]) {
				continue
			}
			for _, f := range inOrder(s.files[max(first, n*groupFiles):min(end, (n+1)*groupFiles)], backwards) {
				if !yield(f) {
					return
				}
			}
		}
	}
}
