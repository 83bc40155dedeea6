package archive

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

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

const (
	partPrefix = "manifest-"
	// partedFormat marks a manifest that is split into parts, so that older releases do not mistake its last entries
	// for the whole.
	partedFormat = "leat-archive-2"
)

const partBytes = 256 << 10 // size of the entries in manifest.json at which they move to a part

// storedManifest is the content of manifest.json. Its Files field lists only the newest archive files. Older entries
// are in the separate files named by Parts.
type storedManifest struct {
	Manifest
	Owner  owner  `json:"owner,omitzero"`
	Parts  []part `json:"parts,omitempty"`
	Writer string `json:"writer,omitempty"` // makes each writer's manifest content unique
}

// part is an immutable file with consecutive entries of the manifest. Thanks to parts, adding a file to an old archive
// costs about as much as adding one to a new archive.
type part struct {
	Name   string            `json:"file"`
	Files  int               `json:"files"`
	SHA256 eventstore.Digest `json:"sha256"`
}

func isPart(name string) bool {
	random, ours := strings.CutPrefix(name, partPrefix)
	random, finished := strings.CutSuffix(random, ".json")
	return ours && finished && isRandomName(random)
}

// readManifest reads the manifest, and does not look at the files.
func readManifest(dir storage.Store) (Manifest, error) { return new(Manifest).refresh(dir) }

// refresh returns the current manifest. It reads only the parts that m lacks, so m must have no unsaved changes.
func (m *Manifest) refresh(dir storage.Store) (Manifest, error) {
	var before []byte
	for {
		text, version, err := dir.Load(manifestName)
		if errors.Is(err, fs.ErrNotExist) {
			return Manifest{Format: manifestFormat, Files: []File{}}, nil
		} else if err != nil {
			return Manifest{}, fmt.Errorf("read the manifest: %w", err)
		}
		next, err := m.parse(dir, text)
		if next.version = version; !errors.Is(err, fs.ErrNotExist) || bytes.Equal(text, before) {
			return next, err
		}
		before = text // a part file is missing: retry, because a writer may just have replaced it
	}
}

func (m *Manifest) parse(dir storage.Store, text []byte) (Manifest, error) {
	stored := storedManifest{Manifest: Manifest{Format: manifestFormat, Files: []File{}}}
	if err := json.Unmarshal(bytes.TrimPrefix(text, []byte("\ufeff")), &stored); err != nil {
		return Manifest{}, fmt.Errorf("read %s: %w", dir.Path(manifestName), err)
	}
	next := stored.Manifest
	if next.owner = stored.Owner; next.Format != manifestFormat && next.Format != partedFormat {
		return next, fmt.Errorf("%s is of the format %q, not %q", dir.Path(manifestName), next.Format, manifestFormat)
	}
	known, rest := map[part][]File{}, m.Files
	for _, p := range m.parts {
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
	if next.Format = manifestFormat; len(lists) > 0 {
		next.parts, next.Files = stored.Parts, append(slices.Concat(lists...), next.Files...)
	}
	return next, next.check()
}

func (p part) read(dir storage.Store) (files []File, err error) {
	if !isPart(p.Name) {
		return nil, fmt.Errorf("%q is not the name of a part", p.Name)
	}
	text, err := dir.ReadFile(p.Name)
	if err != nil {
		return nil, err
	}
	if sha256.Sum256(text) != p.SHA256 || json.Unmarshal(text, &files) != nil || len(files) != p.Files {
		return nil, fmt.Errorf("%s differs from what %s says: it was cut, or changed", dir.Path(p.Name), manifestName)
	}
	return files, nil
}

// writePart stores the JSON text of some entries.
func writePart(dir storage.Store, text []byte, files int) (part, error) {
	p := part{Name: partPrefix + randomName() + ".json", Files: files, SHA256: sha256.Sum256(text)}
	return p, dir.Write(p.Name, func(file *os.File) error {
		_, err := file.Write(text)
		return err
	})
}

// save replaces the manifest atomically.
func (m *Manifest) save(dir storage.Store) error {
	var replaced []string
	rest := m.Files
	for i, p := range m.parts {
		text, err := json.Marshal(rest[:p.Files])
		if rest = rest[p.Files:]; err == nil && sha256.Sum256(text) != p.SHA256 {
			replaced = append(replaced, p.Name)
			m.parts[i], err = writePart(dir, text, p.Files)
		}
		if err != nil {
			return err
		}
	}
	err := m.saveEnd(dir)
	for i := 0; err == nil && i < len(replaced); i++ {
		err = dir.Remove(replaced[i])
	}
	return err
}

// saveEnd saves the manifest without rewriting its existing part files, so the entries in those must be unchanged.
func (m *Manifest) saveEnd(dir storage.Store) error {
	stored := storedManifest{Manifest: *m, Owner: m.owner, Writer: m.writer}
	for _, p := range m.parts {
		stored.Files = stored.Files[p.Files:]
	}
	if text, err := json.Marshal(stored.Files); err == nil && m.folds && len(text) > partBytes {
		p, err := writePart(dir, text, len(stored.Files))
		if err != nil {
			return err
		}
		m.parts, stored.Files = append(m.parts, p), []File{}
	}
	if stored.Parts = m.parts; len(m.parts) > 0 {
		stored.Format = partedFormat
	}
	text, err := json.MarshalIndent(stored, "", "  ")
	if err != nil {
		return err
	}
	m.version, err = dir.Swap(manifestName, append(text, '\n'), m.version)
	return err
}
