package archive

import (
	"context"
	"errors"
	"fmt"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

const (
	manifestName   = "manifest.json"
	manifestFormat = "leat-archive-1"
)

// Manifest lists the files of an archive, in the order of the log.
type Manifest struct {
	Format string `json:"format"`
	Files  []File `json:"files"`
	// All erasures up to this position have been applied to all files.
	Erased eventstore.Position `json:"erased"`
	// Erasing lists the messages of an unfinished erasure in an archive that the log no longer appends to. Once they
	// are partly erased, the erasure's selector may no longer find them.
	Erasing []eventstore.MessageID `json:"erasing,omitempty"`

	owner   owner
	version storage.Version // version of manifest.json when it was last read or saved
	parts   []part          // manifest parts, which list the older files
	writer  string          // this run's ID; see File.Writer
	folds   bool            // saving may move entries out of manifest.json into new part files

	suspects []string // files that the sweep before this run found missing or truncated
}

// File is a range of the log in a file.
type File struct {
	Name     string              `json:"file"`
	Format   Format              `json:"format"`
	From     eventstore.Position `json:"from"`
	To       eventstore.Position `json:"to"`
	Events   int64               `json:"events"`
	Bytes    int64               `json:"bytes"` // uncompressed size, as NDJSON
	Size     int64               `json:"size"`  // size of the stored file
	SHA256   eventstore.Digest   `json:"sha256"`
	Digest   eventstore.Digest   `json:"digest"`   // digest of the hash chain at To
	Previous eventstore.Digest   `json:"previous"` // digest of the hash chain before From
	Seal     eventstore.Position `json:"seal"`     // position of the log.sealed event that covers the end of the file
	// Position of the last erasure for which the file was rewritten, or 0 if it never was.
	Erased eventstore.Position `json:"erased,omitempty"`
	// The broker's confirmation that an erasure rewrote the file (evidence.Keys.Receipt). It is set if the log could no
	// longer append to the archive.
	Receipt string `json:"receipt,omitempty"`

	// The positions that lie in the middle of a transaction, as a PostgreSQL multirange. A restore never stops at one.
	// Empty if the broker could not tell.
	Transactions string `json:"transactions,omitempty"`
	// End positions of the file's sealed ranges (links in the log's hash chain), other than the last, whose log.sealed
	// events lie beyond the file. A restore recomputes their digests.
	SealEnds []eventstore.Position `json:"sealEnds,omitempty"`
	// Whether a .tree sidecar file holds the salts and hashes of the events.
	Tree bool `json:"tree,omitempty"`
	// A summary of the .index sidecar file, which lets a lookup skip both the index and the events.
	Index string `json:"index,omitempty"`
	// In a bucket: a random name of the run that has written the file. It is part of the file's name, so no two runs ever
	// write the same object.
	Writer string `json:"writer,omitempty"`
}

// cursor returns the point in the log's hash chain at the end of the file.
func (f *File) cursor() eventstore.ChainPoint {
	return eventstore.ChainPoint{To: f.To, Digest: f.Digest, Seal: f.Seal}
}

// kept reports whether the file holds compacted events: those that retention preserved from a range that it dropped
// before archiving began. Such a file does not advance the log's hash chain. Its Seal field is the position of the
// log.dropped event that lists the digests of these events.
func (f *File) kept() bool { return f.Digest == f.Previous }

// completeFrom returns the position from which the archive has all events.
func (m *Manifest) completeFrom() eventstore.Position {
	for _, f := range m.Files {
		if !f.kept() {
			return f.From
		}
	}
	return m.last() + 1
}

// Open reads the manifest of an archive, and checks that its files exist. Without a manifest, it
// returns one that lists no files. Here and in all other functions, dir is a directory or s3://bucket/prefix.
func Open(dir string) (Manifest, error) {
	store, err := storage.At(context.Background(), dir)
	if err != nil {
		return Manifest{}, err
	}
	return open(store)
}

func open(dir storage.Store) (Manifest, error) {
	m, err := readManifest(dir)
	for err == nil && len(m.Files) > 0 {
		var sizes map[string]int64
		if sizes, err = dir.List(); err != nil {
			break
		}
		missing := m.checkSizes(dir, sizes)
		if missing == nil {
			break
		}
		before := m.digest() // reload the manifest and retry if it changed, as a writer may have replaced the file
		if m, err = m.refresh(dir); err == nil && m.digest() == before {
			return m, missing
		}
	}
	return m, err
}

// checkSizes compares the manifest with a listing.
func (m *Manifest) checkSizes(dir storage.Store, sizes map[string]int64) error {
	var damage damageList
	for i := range m.Files {
		f := &m.Files[i]
		if _, found := sizes[f.treeName()]; found {
			f.Tree = true // restore the flag, which older releases drop when they save the manifest
		}
		if size, found := sizes[f.Name]; !found {
			damage.add(f.blame(fmt.Errorf("a file of the manifest is not there: %s", dir.Path(f.Name))))
		} else if size != f.Size {
			damage.add(f.blame(fmt.Errorf("%s has %d bytes, and the manifest says %d: it was cut, or changed", dir.Path(f.Name), size, f.Size)))
		}
	}
	return damage.err()
}

func (m *Manifest) check() error {
	for i := range m.Files {
		f := &m.Files[i]
		if f.Format == "" { // written by a release that supported only NDJSON
			f.Format = NDJSON
		}
		if _, err := ParseFormat(string(f.Format)); err != nil {
			return fmt.Errorf("the file %s of the manifest: %w", f.Name, err)
		}
		if f.Name != f.name() || f.Writer != "" && !isRandomName(f.Writer) {
			return fmt.Errorf("the manifest has a file %q for the positions %d to %d", f.Name, f.From, f.To)
		}
		if i > 0 && (f.From != m.Files[i-1].To+1 || f.Previous != m.Files[i-1].Digest) {
			return fmt.Errorf("the file %s of the manifest does not follow on %s", f.Name, m.Files[i-1].Name)
		}
	}
	return nil
}

// name returns the name that the file must have. A rewritten file gets a new name, so that the old one stays intact
// until the manifest lists the new one.
func (f *File) name() string {
	name := fmt.Sprintf("events-%019d-%019d", f.From, f.To)
	if f.Erased > 0 {
		name += fmt.Sprintf("-%019d", f.Erased)
	}
	if f.Writer != "" {
		name += "." + f.Writer
	}
	return name + f.Format.codec().extension()
}

// remove deletes the file and its sidecar files.
func (f *File) remove(dir storage.Store) error {
	err := dir.Remove(f.Name)
	for _, extension := range companions {
		err = errors.Join(err, dir.Remove(f.Name+extension))
	}
	return err
}
