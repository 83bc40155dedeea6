package layout

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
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
}

// IsPart reports whether a name is that of a part of the manifest.
func IsPart(name string) bool {
	random, ours := strings.CutPrefix(name, partPrefix)
	random, finished := strings.CutSuffix(random, ".json")
	return ours && finished && isRandomName(random)
}

// ReadManifest reads the manifest, and does not look at the files.
func ReadManifest(dir storage.Store) (Manifest, error) { return new(Manifest).Refresh(dir) }

// Refresh returns the current manifest. It reads only the parts that m lacks, so m must have no unsaved changes.
func (m *Manifest) Refresh(dir storage.Store) (Manifest, error) {
	var before []byte
	for {
		text, version, err := dir.Load(ManifestName)
		if errors.Is(err, fs.ErrNotExist) {
			return Manifest{Format: manifestFormat, Files: []File{}}, nil
		} else if err != nil {
			return Manifest{}, fmt.Errorf("read the manifest: %w", err)
		}
		next, err := m.parse(dir, text)
		next.Version = version
		if !errors.Is(err, fs.ErrNotExist) || bytes.Equal(text, before) {
			return next, err
		}
		before = text // a part file is missing: retry, because a writer may just have replaced it
	}
}

func (m *Manifest) parse(dir storage.Store, text []byte) (Manifest, error) {
	stored := storedManifest{Manifest: Manifest{Format: manifestFormat, Files: []File{}}}
	text, err := literal.Text(text)
	if err == nil {
		err = json.Unmarshal(text, &stored)
	}
	if err != nil {
		return Manifest{}, fmt.Errorf("read %s: %w", dir.Path(ManifestName), err)
	}
	next := stored.Manifest
	next.Owner = stored.Owner
	if next.Format != manifestFormat && next.Format != multipartFormat {
		return next, fmt.Errorf("%s is of the format %q, not %q", dir.Path(ManifestName), next.Format, manifestFormat)
	}
	known := map[Part][]File{}
	rest := m.Files
	for _, p := range m.Parts {
		known[p], rest = rest[:p.Files], rest[p.Files:]
	}
	lists := make([][]File, len(stored.Parts))
	var group errgroup.Group
	group.SetLimit(8)
	for i, p := range stored.Parts {
		if lists[i] = known[p]; lists[i] == nil {
			group.Go(func() (err error) {
				lists[i], err = p.read(dir)
				return err
			})
		}
	}
	if err := group.Wait(); err != nil {
		return Manifest{}, fmt.Errorf("read the manifest: %w", err)
	}
	next.Format = manifestFormat
	if len(lists) > 0 {
		next.Parts = stored.Parts
		next.Files = append(slices.Concat(lists...), next.Files...)
	}
	return next, next.normalizeAndValidate()
}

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

// writePart stores the JSON text of some entries.
func writePart(dir storage.Store, text []byte, files int) (Part, error) {
	p := Part{Name: partPrefix + randomName() + ".json", Files: files, SHA256: sha256.Sum256(text)}
	return p, dir.Write(p.Name, func(file *os.File) error {
		_, err := file.Write(text)
		return err
	})
}

// Save replaces the manifest atomically.
func (m *Manifest) Save(dir storage.Store) error {
	var replaced []string
	rest := m.Files
	for i, p := range m.Parts {
		text, err := json.Marshal(rest[:p.Files])
		rest = rest[p.Files:]
		if err == nil && sha256.Sum256(text) != p.SHA256 {
			replaced = append(replaced, p.Name)
			m.Parts[i], err = writePart(dir, text, p.Files)
		}
		if err != nil {
			return err
		}
	}
	err := m.SaveEnd(dir)
	for i := 0; err == nil && i < len(replaced); i++ {
		err = dir.Remove(replaced[i])
	}
	return err
}

// SaveEnd saves the manifest without rewriting its existing part files, so the entries in those must be unchanged.
func (m *Manifest) SaveEnd(dir storage.Store) error {
	stored := storedManifest{Manifest: *m, Owner: m.Owner, Writer: m.Writer}
	for _, p := range m.Parts {
		stored.Files = stored.Files[p.Files:]
	}
	if text, err := json.Marshal(stored.Files); err == nil && m.Folds && len(text) > partThresholdBytes {
		p, err := writePart(dir, text, len(stored.Files))
		if err != nil {
			return err
		}
		m.Parts = append(m.Parts, p)
		stored.Files = []File{}
	}
	stored.Parts = m.Parts
	if len(m.Parts) > 0 {
		stored.Format = multipartFormat
	}
	text, err := json.MarshalIndent(stored, "", "  ")
	if err != nil {
		return err
	}
	m.Version, err = dir.Swap(ManifestName, append(text, '\n'), m.Version)
	return err
}
