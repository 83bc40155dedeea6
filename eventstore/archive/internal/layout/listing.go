package layout

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"slices"

	"golang.org/x/sync/errgroup"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// Listing is one stored version of the manifest. It is immutable, and shares the entries of its unchanged parts with the
// versions before it, so following an archive costs only what has changed. The zero value lists nothing.
type Listing struct {
	head    Manifest // without files, parts and the state of a run
	parts   []Part
	newest  []File // the entries in manifest.json itself
	whole   []File // the same entries, as they are stored
	text    []byte
	version storage.Version
	spare   *spare // may be nil
}

// NewRepairableListing returns an empty listing whose later versions can write a part again after it is lost.
func NewRepairableListing() *Listing { return &Listing{spare: new(spare)} }

// smallManifestBytes is the size up to which downloading manifest.json costs about as much as asking whether it has changed.
const smallManifestBytes = 64 << 10

// Refresh returns the current version, which is l itself if nothing has changed. It reads only the parts that l lacks.
func (l *Listing) Refresh(dir storage.Store) (*Listing, error) {
	var (
		before []byte
		known  storage.Version
	)
	if len(l.text) > smallManifestBytes {
		known = l.version
	}
	for {
		text, version, err := dir.Load(ManifestName, known)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return &Listing{spare: l.spare}, nil
		case errors.Is(err, storage.ErrUnchanged), err == nil && l.text != nil && version == l.version && bytes.Equal(text, l.text):
			return l, nil
		case err != nil:
			return nil, fmt.Errorf("read the manifest: %w", err)
		}
		if saved := l.spare.savedAs(text, version); saved != nil {
			return saved, nil
		}
		next, err := l.parse(dir, text, version)
		if !errors.Is(err, fs.ErrNotExist) || bytes.Equal(text, before) {
			return next, err
		}
		before = text // a part file is missing: retry, because a writer may just have replaced it
	}
}

func (l *Listing) parse(dir storage.Store, text []byte, version storage.Version) (*Listing, error) {
	stored := storedManifest{Format: manifestFormat, Parts: make([]Part, 0, len(l.parts)+1)}
	plain, err := literal.Text(text)
	if err == nil {
		err = json.Unmarshal(plain, &stored)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", dir.Path(ManifestName), err)
	}
	if stored.Format != manifestFormat && stored.Format != multipartFormat {
		return nil, fmt.Errorf("%s is of the format %q, not %q", dir.Path(ManifestName), stored.Format, manifestFormat)
	}
	if err := validate(stored.Files); err != nil {
		return nil, err
	}
	if err := l.loadParts(dir, stored.Parts); err != nil {
		return nil, fmt.Errorf("read the manifest: %w", err)
	}
	next := l.followedBy(&stored, lean(stored.Files), text, version)
	var last *File
	for files := range next.Runs() {
		if err := checkFollows(last, &files[0]); err != nil {
			return nil, err
		}
		last = &files[len(files)-1]
	}
	return next, nil
}

// followedBy returns the listing of a later manifest.json, whose parts are loaded.
func (l *Listing) followedBy(stored *storedManifest, newest []File, text []byte, version storage.Version) *Listing {
	head := Manifest{Erased: stored.Erased, Erasing: slices.Clone(stored.Erasing), ID: stored.ID, Owner: stored.Owner}
	return &Listing{head: head, parts: stored.Parts, newest: newest, whole: stored.Files, text: text, version: version, spare: l.spare}
}

// loadParts gives parts their entries. It reads those that l does not have in the same place.
func (l *Listing) loadParts(dir storage.Store, parts []Part) error {
	var group errgroup.Group
	group.SetLimit(8)
	for i := range parts {
		p := &parts[i]
		if i < len(l.parts) && l.parts[i].Name == p.Name && l.parts[i].Files == p.Files && l.parts[i].SHA256 == p.SHA256 {
			*p = l.parts[i]
			continue
		}
		if p.content = l.spare.contentOf(p); p.content != nil && IsPart(p.Name) {
			continue
		}
		group.Go(func() error {
			files, err := p.read(dir)
			if err == nil {
				err = validate(files)
			}
			if err == nil {
				p.content = l.spare.newContent(p, files, lean(files))
			}
			return err
		})
	}
	return group.Wait()
}

// Runs yields the entries in order, one part at a time, and then those of manifest.json. A run is never empty, and keeps its
// address for as long as its part is unchanged. Callers must not modify it.
func (l *Listing) Runs() iter.Seq[[]File] {
	return func(yield func([]File) bool) {
		for _, p := range l.parts {
			if p.Files > 0 && !yield(p.content.files) {
				return
			}
		}
		if len(l.newest) > 0 {
			yield(l.newest)
		}
	}
}

// Files yields the entries in order. Callers must not modify them.
func (l *Listing) Files() iter.Seq[*File] {
	return func(yield func(*File) bool) {
		for files := range l.Runs() {
			for i := range files {
				if !yield(&files[i]) {
					return
				}
			}
		}
	}
}

// Parts yields each part with its entries.
func (l *Listing) Parts() iter.Seq2[Part, []File] {
	return func(yield func(Part, []File) bool) {
		for _, p := range l.parts {
			if !yield(p, p.content.files) {
				return
			}
		}
	}
}

// Lists reports whether a name is that of one of the files or parts.
func (l *Listing) Lists(name string) bool {
	for f := range l.Files() {
		if f.Name == name {
			return true
		}
	}
	return slices.ContainsFunc(l.parts, func(p Part) bool { return p.Name == name })
}

// Len returns the number of entries, and how many of them are in parts.
func (l *Listing) Len() (all, inParts int) {
	for _, p := range l.parts {
		inParts += p.Files
	}
	return inParts + len(l.newest), inParts
}

// Last returns the last position of the archive, or 0.
func (l *Listing) Last() domain.Position { return l.End().To }

// End returns the point in the log's hash chain where the archive ends, or the zero point.
func (l *Listing) End() (end domain.ChainPoint) {
	for files := range l.Runs() {
		end = files[len(files)-1].Cursor()
	}
	return end
}

// HasReceipts reports whether a file has a Receipt.
func (l *Listing) HasReceipts() bool {
	for f := range l.Files() {
		if f.Receipt != "" {
			return true
		}
	}
	return false
}

// Erasures returns the manifest's members Erased and Erasing.
func (l *Listing) Erasures() (applied domain.Position, unfinished []domain.MessageID) {
	return l.head.Erased, l.head.Erasing
}

// Manifest returns a copy that the caller may change and save.
func (l *Listing) Manifest() Manifest {
	all, _ := l.Len()
	const room = 1024 // so that a large manifest is not copied again for its next entry
	return l.manifestAfter(make([]File, 0, all+min(all, room)), 0)
}

// manifestAfter returns a Manifest whose entries begin with files, which are those of the first parts.
func (l *Listing) manifestAfter(files []File, parts int) Manifest {
	for _, p := range l.parts[parts:] {
		files = append(files, p.content.files...)
	}
	files = append(files, l.newest...)
	m := l.head
	m.Format = manifestFormat
	m.Files = files
	m.Erasing = slices.Clone(m.Erasing)
	m.Parts = l.parts
	m.Version = l.version
	m.stored = l
	return m
}

// Stored returns the version that m was read from, or last saved as.
func (m *Manifest) Stored() *Listing {
	if m.stored == nil {
		return new(Listing)
	}
	return m.stored
}

// ReadManifest reads the manifest, and does not look at the files.
func ReadManifest(dir storage.Store) (Manifest, error) { return new(Manifest).Refresh(dir) }

// Refresh returns the current manifest, which takes the place and the memory of m. It reads only the parts that m lacks, so the
// entries of m's parts must have no unsaved changes.
func (m *Manifest) Refresh(dir storage.Store) (Manifest, error) {
	l, err := m.Stored().Refresh(dir)
	if err != nil {
		return Manifest{}, err
	}
	parts, files := 0, 0
	for ; parts < min(len(m.Parts), len(l.parts)) && m.Parts[parts].content == l.parts[parts].content; parts++ {
		files += m.Parts[parts].Files
	}
	if cap(m.Files) == 0 {
		return l.Manifest(), nil
	}
	return l.manifestAfter(m.Files[:files], parts), nil
}

// Forget drops the entries with their unsaved changes. The next Refresh takes them from the stored version again.
func (m *Manifest) Forget() {
	m.Files = m.Files[:0]
	m.Parts = nil
}
