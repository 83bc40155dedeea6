package layout

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/safefile"
)

const (
	partPrefix = "manifest-"
	// multipartFormat marks a manifest that is split into parts, so that older releases do not mistake its last entries
	// for the whole.
	multipartFormat = "leat-archive-2"
)

const partThresholdBytes = 256 << 10 // size of the entries in manifest.json at which they move to a part

// storedManifest is the content of manifest.json. Its Files field lists only the newest archive files. Older entries
// are in the separate files named by Parts.
type storedManifest struct {
	Manifest
	Owner  Owner  `json:"owner,omitzero"`
	Parts  []Part `json:"parts,omitempty"`
	Writer string `json:"writer,omitempty"` // makes each writer's manifest content unique
}

// Part is an immutable file with consecutive entries of the manifest. Thanks to parts, adding a file to an old archive
// costs about as much as adding one to a new archive.
type Part struct {
	Name   string        `json:"file"`
	Files  int           `json:"files"`
	SHA256 domain.Digest `json:"sha256"`

	content *partContent
}

// partContent is what stays in memory of a part. It is immutable.
type partContent struct {
	files       []File
	fingerprint domain.Digest // see Manifest.Fingerprint
	spared      *spared       // nil if the listing has no spare
}

func fingerprintOf(files []File) (sum domain.Digest) {
	for i := range files {
		subtle.XORBytes(sum[:], sum[:], files[i].SHA256[:])
	}
	return sum
}

// Fingerprint changes when a file is added or replaced. Unlike Digest, it does not go through the entries of the parts, so it
// ignores their unsaved changes.
func (m *Manifest) Fingerprint() (sum domain.Digest) {
	rest := m.Files
	for _, p := range m.Parts {
		subtle.XORBytes(sum[:], sum[:], p.content.fingerprint[:])
		rest = rest[p.Files:]
	}
	newest := fingerprintOf(rest)
	subtle.XORBytes(sum[:], sum[:], newest[:])
	return sum
}

// Fingerprint is that of the listing's Manifest.
func (l *Listing) Fingerprint() domain.Digest {
	sum := fingerprintOf(l.newest)
	for _, p := range l.parts {
		subtle.XORBytes(sum[:], sum[:], p.content.fingerprint[:])
	}
	return sum
}

// IsPart reports whether a name is that of a part of the manifest.
func IsPart(name string) bool {
	random, ours := strings.CutPrefix(name, partPrefix)
	random, finished := strings.CutSuffix(random, ".json")
	return ours && finished && isRandomName(random)
}

// read returns the entries of the part, as they are stored.
func (p Part) read(dir storage.Store) (files []File, err error) {
	if !IsPart(p.Name) {
		return nil, fmt.Errorf("%q is not the name of a part", p.Name)
	}
	text, err := dir.ReadFile(p.Name)
	if err != nil {
		return nil, err
	}
	if sha256.Sum256(text) != p.SHA256 || json.Unmarshal(text, &files) != nil || len(files) != p.Files {
		return nil, fmt.Errorf("%s differs from what %s says: it was cut, or changed", dir.Path(p.Name), ManifestName)
	}
	return files, nil
}

// writePart stores whole entries, whose JSON text is given, and whose lean form is files.
func (l *Listing) writePart(dir storage.Store, text []byte, whole, files []File) (Part, error) {
	p := Part{Name: partPrefix + randomName() + ".json", Files: len(files), SHA256: sha256.Sum256(text)}
	p.content = l.spare.newContent(&p, whole, files)
	return p, dir.Write(p.Name, safefile.Bytes(text))
}

// rewritePart stores the changed entries of a part as a new one. If the old one cannot be read, only a spare can stand in for it.
func (l *Listing) rewritePart(dir storage.Store, old Part, entries []File) (Part, error) {
	stored, err := old.read(dir)
	if err != nil && old.content.spared != nil {
		stored, err = l.spare.recover(old.content)
	}
	if err != nil {
		return Part{}, err
	}
	whole := complete(entries, stored)
	text, err := json.Marshal(whole)
	if err != nil {
		return Part{}, err
	}
	return l.writePart(dir, text, whole, leanOf(entries, whole))
}

// Save replaces the manifest atomically. It compares all entries with the stored ones.
func (m *Manifest) Save(dir storage.Store) error {
	return m.save(dir, func(p Part, _ int, entries []File) bool { return !reflect.DeepEqual(entries, p.content.files) })
}

// SaveEntries is Save for a caller who knows which of the older entries have changed.
func (m *Manifest) SaveEntries(dir storage.Store, changed ...int) error {
	return m.save(dir, func(p Part, first int, _ []File) bool {
		return slices.ContainsFunc(changed, func(i int) bool { return first <= i && i < first+p.Files })
	})
}

// SaveEnd saves the manifest without rewriting its existing part files, so the entries in those must be unchanged.
func (m *Manifest) SaveEnd(dir storage.Store) error { return m.SaveEntries(dir) }

// RepairPart writes a damaged part again.
func (m *Manifest) RepairPart(dir storage.Store, name string) error {
	return m.save(dir, func(p Part, _ int, _ []File) bool { return p.Name == name })
}

// save is the only writer of the manifest. It takes what a lean entry lacks from the stored one, so no caller can lose that.
func (m *Manifest) save(dir storage.Store, rewrites func(p Part, first int, entries []File) bool) (err error) {
	l := m.Stored()
	stored := storedManifest{Manifest: *m, Owner: m.Owner, Parts: slices.Clone(m.Parts), Writer: m.Writer}
	var replaced []string
	first := 0
	for i, p := range m.Parts {
		if entries := m.Files[first:][:p.Files]; rewrites(p, first, entries) {
			if stored.Parts[i], err = l.rewritePart(dir, p, entries); err != nil {
				return err
			}
			replaced = append(replaced, p.Name)
		}
		first += p.Files
	}
	stored.Files = complete(m.Files[first:], l.whole)
	newest, err := m.fold(dir, &stored, leanOf(m.Files[first:], stored.Files))
	if err != nil {
		return err
	}
	text, err := json.MarshalIndent(stored, "", "  ")
	if err != nil {
		return err
	}
	text = append(text, '\n')
	if m.Version, err = dir.Swap(ManifestName, text, m.Version); err != nil {
		return err
	}
	m.stored = l.followedBy(&stored, newest, text, m.Version)
	l.spare.noteSaved(m.stored)
	m.adoptStored()
	for i := 0; err == nil && i < len(replaced); i++ {
		err = dir.Remove(replaced[i])
	}
	return err
}

// fold moves the entries of manifest.json to a new part, if they have become too many. It gets and returns them in their lean form.
func (m *Manifest) fold(dir storage.Store, stored *storedManifest, newest []File) ([]File, error) {
	if text, err := json.Marshal(stored.Files); err == nil && m.Folds && len(text) > partThresholdBytes {
		p, err := m.Stored().writePart(dir, text, stored.Files, newest)
		if err != nil {
			return nil, err
		}
		stored.Parts = append(stored.Parts, p)
		stored.Files = []File{}
		newest = nil
	}
	if len(stored.Parts) > 0 {
		stored.Format = multipartFormat
	}
	return newest, nil
}

// adoptStored gives m the parts and the lean entries that it has just saved.
func (m *Manifest) adoptStored() {
	rest := m.Files
	for i, p := range m.stored.parts {
		if i >= len(m.Parts) || p.content != m.Parts[i].content {
			copy(rest, p.content.files)
		}
		rest = rest[p.Files:]
	}
	copy(rest, m.stored.newest)
	m.Parts = m.stored.parts
}
