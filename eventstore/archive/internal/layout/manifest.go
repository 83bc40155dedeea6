// Package layout reads and writes what an archive stores: the manifest, and each file with its tree and its index.
package layout

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// The name of the manifest, and its format.
const (
	ManifestName   = "manifest.json"
	manifestFormat = "leat-archive-1"
)

// Manifest lists the files of an archive, in the order of the log. It is a writer's own copy of a Listing.
type Manifest struct {
	Format string `json:"format"`
	Files  []File `json:"files"`
	// All erasures up to this position have been applied to all files.
	Erased domain.Position `json:"erased"`
	// Erasing lists the messages of an unfinished erasure in an archive that the log no longer appends to. Once they
	// are partly erased, the erasure's selector may no longer find them.
	Erasing []domain.MessageID `json:"erasing,omitempty"`
	// ID is set by the first complete run of leat archive. Later runs report the archive to the broker under it.
	ID string `json:"id,omitempty"`

	// The rest is the state of a run. storedManifest says which of it is saved.
	Owner   Owner           `json:"-"`
	Version storage.Version `json:"-"` // version of manifest.json when it was last read or saved
	Parts   []Part          `json:"-"` // manifest parts, which list the older files; shared, so read-only
	Writer  string          `json:"-"` // this run's ID; see File.Writer
	Folds   bool            `json:"-"` // saving may move entries out of manifest.json into new part files

	Suspects []string `json:"-"` // files that the sweep before this run found missing or truncated

	stored *Listing // see Stored
}

// File is a range of the log in a file.
type File struct {
	Name     string          `json:"file"`
	Format   codec.Format    `json:"format"`
	From     domain.Position `json:"from"`
	To       domain.Position `json:"to"`
	Events   int64           `json:"events"`
	Bytes    int64           `json:"bytes"` // uncompressed size, as NDJSON
	Size     int64           `json:"size"`  // size of the stored file
	SHA256   domain.Digest   `json:"sha256"`
	Digest   domain.Digest   `json:"digest"`   // digest of the hash chain at To
	Previous domain.Digest   `json:"previous"` // digest of the hash chain before From
	Seal     domain.Position `json:"seal"`     // position of the log.sealed event that covers the end of the file
	// Position of the last erasure for which the file was rewritten, or 0 if it never was.
	Erased domain.Position `json:"erased,omitempty"`
	// The broker's confirmation that an erasure rewrote the file (evidence.Keys.Receipt). It is set if the log could no
	// longer append to the archive.
	Receipt string `json:"receipt,omitempty"`

	// The positions that lie in the middle of a transaction, as a PostgreSQL multirange. A restore never stops at one.
	// Not stored if the broker could not tell. Set only until the entry is saved: Listing.TransactionsAt loads them.
	Transactions string `json:"transactions,omitempty"`
	// End positions of the file's sealed ranges (links in the log's hash chain), other than the last, whose log.sealed
	// events lie beyond the file. A restore recomputes their digests.
	SealEnds []domain.Position `json:"sealEnds,omitempty"`
	// The first and last positions of the log's gaps that begin in the file. Releases up to 1.5.0 do not record them.
	Missing [][2]domain.Position `json:"missing,omitempty"`
	// Whether a .tree sidecar file holds the salts and hashes of the events.
	Tree bool `json:"tree,omitempty"`
	// A summary of the .index sidecar file, which lets a lookup skip both the index and the events. Set only until the entry is
	// saved: ReadSummary returns it in any case.
	Index string `json:"index,omitempty"`
	// The key of the file's filter, and its place in an index (see package filter). Releases before 1.16.0 drop it.
	Filter string `json:"filter,omitempty"`
	// In a bucket: a random name of the run that has written the file. It is part of the file's name, so no two runs ever
	// write the same object.
	Writer string `json:"writer,omitempty"`

	leanMembers `json:"-"`
}

// Cursor returns the point in the log's hash chain at the end of the file.
func (f *File) Cursor() domain.ChainPoint {
	return domain.ChainPoint{To: f.To, Digest: f.Digest, Seal: f.Seal}
}

// Kept reports whether the file holds compacted events: those that retention preserved from a range that it dropped
// before archiving began. Such a file does not advance the log's hash chain. Its Seal field is the position of the
// log.dropped event that lists the digests of these events.
func (f *File) Kept() bool { return f.Digest == f.Previous }

// CompleteFrom returns the position from which the archive has all events.
func (m *Manifest) CompleteFrom() domain.Position {
	for _, f := range m.Files {
		if !f.Kept() {
			return f.From
		}
	}
	return m.Last() + 1
}

// Open reads the manifest, and returns ArchiveDamaged with it if files are missing or have the wrong size.
func Open(dir storage.Store) (Manifest, error) {
	m, err := ReadManifest(dir)
	for err == nil && len(m.Files) > 0 {
		var found *Inventory
		if found, err = m.TakeInventory(dir); err != nil {
			break
		}
		missing := found.checkSizes(dir)
		if missing == nil {
			break
		}
		before := m.Fingerprint() // reload the manifest and retry if it changed, as a writer may have replaced the file
		if m, err = m.Refresh(dir); err == nil && m.Fingerprint() == before {
			return m, missing
		}
	}
	return m, err
}

// validate checks consecutive entries, and fills in their defaults.
func validate(files []File) error {
	var previous *File
	for i := range files {
		f := &files[i]
		if f.Format == "" { // written by a release that supported only NDJSON
			f.Format = codec.NDJSON
		}
		if _, err := codec.ParseFormat(string(f.Format)); err != nil {
			return fmt.Errorf("the file %s of the manifest: %w", f.Name, err)
		}
		if f.Name != f.WantedName() || f.Writer != "" && !isRandomName(f.Writer) {
			return fmt.Errorf("the manifest has a file %q for the positions %d to %d", f.Name, f.From, f.To)
		}
		if err := checkFollows(previous, f); err != nil {
			return err
		}
		previous = f
	}
	return nil
}

// checkFollows returns an error unless f continues the previous file, which may be nil.
func checkFollows(previous, f *File) error {
	if previous != nil && (f.From != previous.To+1 || f.Previous != previous.Digest) {
		return fmt.Errorf("the file %s of the manifest does not follow on %s", f.Name, previous.Name)
	}
	return nil
}

// WantedName returns the name that the file must have. A rewritten file gets a new name, so that the old one stays intact
// until the manifest lists the new one.
func (f *File) WantedName() string {
	name := fmt.Sprintf("events-%019d-%019d", f.From, f.To)
	if f.Erased > 0 {
		name += fmt.Sprintf("-%019d", f.Erased)
	}
	if f.Writer != "" {
		name += "." + f.Writer
	}
	return name + codec.Of(f.Format).Extension()
}

// Remove deletes the file and its sidecar files.
func (f *File) Remove(dir storage.Store) error {
	err := dir.Remove(f.Name)
	for _, extension := range sidecarExtensions {
		err = errors.Join(err, dir.Remove(f.Name+extension))
	}
	return err
}

// sidecarExtensions lists the extensions of an event file's sidecar files, which share its base name.
var sidecarExtensions = []string{treeExtension, indexExtension, filter.Extension}

// The format of File.Writer, the ID of the run that wrote a file.
const (
	writerIDAlphabet = "abcdefghijklmnopqrstuvwxyz234567"
	writerIDLength   = 10
)

func randomName() string { return strings.ToLower(rand.Text()[:writerIDLength]) }

func isRandomName(s string) bool {
	return len(s) == writerIDLength && strings.Trim(s, writerIDAlphabet) == ""
}

// Fence fences off earlier writers, which may outlive their leases: it changes the manifest, so that they can no longer
// save theirs. It also saves the manifest of a fresh archive.
func (m *Manifest) Fence(dir storage.Store, fresh bool) error {
	if dir.Leased() {
		m.Writer = randomName()
	} else if !fresh {
		return nil
	}
	if err := m.SaveEnd(dir); err != nil {
		return fmt.Errorf("write the manifest: %w", err)
	}
	return nil
}

// Last returns the last position of the archive, or 0.
func (m *Manifest) Last() domain.Position {
	if len(m.Files) == 0 {
		return 0
	}
	return m.Files[len(m.Files)-1].To
}

// ParseName parses the name of a finished file.
func ParseName(name string) (f File, ok bool) {
	for _, format := range []codec.Format{codec.NDJSON, codec.Parquet} {
		text, ours := strings.CutSuffix(name, codec.Of(format).Extension())
		f = File{Name: name, Format: format}
		text, f.Writer, _ = strings.Cut(text, ".")
		n, _ := fmt.Sscanf(text, "events-%d-%d-%d", &f.From, &f.To, &f.Erased) // the third number is optional, so the error is ignored
		if ours && n >= 2 && name == f.WantedName() && (f.Writer == "" || isRandomName(f.Writer)) {
			return f, true
		}
	}
	return f, false
}

// IsTemporary reports whether a name is that of an unfinished file.
func IsTemporary(name string) bool {
	ours := strings.HasPrefix(name, "events-") || strings.HasPrefix(name, ManifestName+".") || strings.HasPrefix(name, partPrefix)
	return ours && strings.HasSuffix(name, ".tmp")
}

// End returns the point in the log's hash chain where the archive ends, or the zero point for the beginning of the
// chain.
func (m *Manifest) End() domain.ChainPoint {
	if len(m.Files) == 0 {
		return domain.ChainPoint{}
	}
	return m.Files[len(m.Files)-1].Cursor()
}

// Archived returns the data of the file's log.archived event.
func (f *File) Archived() eventstore.ArchivedRange {
	return eventstore.ArchivedRange{From: f.From, To: f.To, Events: f.Events, File: f.Name, SHA256: f.SHA256, Digest: f.Digest, Erased: f.Erased}
}

// Owner is the manifest's record of the database that may write to the archive. Earlier releases ignore it, and drop it
// when they save the manifest.
type Owner struct {
	Database string          `json:"database"`
	Since    time.Time       `json:"since"`             // only a later takeover changes the owner
	TakenAt  domain.Position `json:"takenAt,omitempty"` // where the archive ended at the takeover, if there was one
}

// CheckEnd returns an error if an archive that ends at the position last has lost files there.
func CheckEnd(last, reached domain.Position) error {
	if last >= reached {
		return nil
	}
	return fmt.Errorf("the archive ends at position %d, but it had reached %d: restore its files and its newest %s, give all brokers "+
		"the same directory, or begin a new archive after a start with --archive off", last, reached, ManifestName)
}

// LastFormat returns the format of the last file, or NDJSON.
func (m *Manifest) LastFormat() codec.Format {
	if len(m.Files) == 0 {
		return codec.NDJSON
	}
	return m.Files[len(m.Files)-1].Format
}

// OpenDamaged reads the manifest of the archive at a location, and lists the files that are missing or have the wrong size.
// It fails if the manifest lists no files.
func OpenDamaged(ctx context.Context, location string) (dir storage.Store, m Manifest, damage *DamageList, err error) {
	if dir, err = storage.At(ctx, location); err != nil {
		return nil, m, nil, err
	}
	if m, err = Open(dir); err == nil && len(m.Files) == 0 {
		err = CheckFilled(dir)
	}
	damage = new(DamageList)
	return dir, m, damage, damage.Absorb(ctx, err)
}

// CheckFilled returns an error unless the manifest lists a file.
func CheckFilled(dir storage.Store) error {
	m, err := ReadManifest(dir)
	if err == nil && len(m.Files) == 0 {
		err = fmt.Errorf("there is no archive in %s: it has no %s that names a file", dir, ManifestName)
	}
	return err
}

// LastErasure returns the position up to which the files may show erasures of the log.
func (m *Manifest) LastErasure() domain.Position {
	last := m.Erased
	for _, f := range m.Files {
		if f.Receipt != "" {
			last = max(last, f.Erased)
		}
	}
	return last
}

// Digest identifies the files of an archive.
func (m *Manifest) Digest() string {
	sum := sha256.New()
	for _, f := range m.Files {
		sum.Write(f.SHA256[:])
	}
	return domain.Digest(sum.Sum(nil)).String()
}
