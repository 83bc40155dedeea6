package archive

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
)

// companions lists the extensions of an event file's sidecar files, which share its base name.
var companions = []string{treeExtension, indexExtension}

// edit locks an archive for writing, and calls change. from may be nil.
func edit(ctx context.Context, from Source, location string, change func(dir storage.Store, m *Manifest) error) error {
	return (&guard{from: from}).edit(ctx, location, change)
}

func (g *guard) edit(ctx context.Context, location string, change func(dir storage.Store, m *Manifest) error) (err error) {
	var m Manifest
	dir, err := storage.At(ctx, location)
	if err == nil {
		m, err = readManifest(dir)
	}
	if err == nil {
		_, err = g.admit(ctx, dir, &m) // a database that is refused must not even take the lock
	}
	if err != nil {
		return err
	}
	unlock, err := dir.Lock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	if m, err = m.refresh(dir); err == nil {
		err = g.claim(ctx, dir, &m)
	}
	if err != nil {
		return err
	}
	found, err := m.sweep(ctx, g.from, dir)
	if err != nil {
		return err
	}
	m.suspects = found.incomplete
	return errors.Join(change(dir, &m), found.spared)
}

// The format of File.Writer, the ID of the run that wrote a file.
const (
	writerLetters = "abcdefghijklmnopqrstuvwxyz234567"
	writerLength  = 10
)

func randomName() string { return strings.ToLower(rand.Text()[:writerLength]) }

func isRandomName(s string) bool {
	return len(s) == writerLength && strings.Trim(s, writerLetters) == ""
}

// claim fences off earlier writers, which may outlive their leases: it changes the manifest, so that they can no longer
// save theirs. It also saves the manifest of a fresh archive.
func (m *Manifest) claim(dir storage.Store, fresh bool) error {
	if dir.Leased() {
		m.writer = randomName()
	} else if !fresh {
		return nil
	}
	if err := m.saveEnd(dir); err != nil {
		return fmt.Errorf("write the manifest: %w", err)
	}
	return nil
}

// leftovers returns the files that a run has written and the manifest does not list, in the order of their names.
func (m *Manifest) leftovers(sizes map[string]int64) (left []string) {
	listed, starts := map[string]bool{}, map[eventstore.Position]bool{}
	for _, f := range m.Files {
		listed[f.Name], starts[f.From] = true, true
	}
	for _, p := range m.parts {
		listed[p.Name] = true
	}
	for name := range sizes {
		owner := name
		for _, extension := range companions {
			owner = strings.TrimSuffix(owner, extension)
		}
		if listed[owner] {
			continue
		}
		// An unlisted file that starts at the same position as a listed one is a leftover: its writer stopped before
		// listing or removing it.
		f, finished := fileOf(owner)
		if finished && (f.From > m.last() || f.Writer != "" || starts[f.From]) || isTemporary(name) || isPart(name) {
			left = append(left, name)
		}
	}
	slices.Sort(left)
	return left
}

// last returns the last position of the archive, or 0.
func (m *Manifest) last() eventstore.Position {
	if len(m.Files) == 0 {
		return 0
	}
	return m.Files[len(m.Files)-1].To
}

// fileOf parses the name of a finished file.
func fileOf(name string) (f File, ok bool) {
	for _, format := range []Format{NDJSON, Parquet} {
		text, ours := strings.CutSuffix(name, format.codec().extension())
		f = File{Name: name, Format: format}
		text, f.Writer, _ = strings.Cut(text, ".")
		n, _ := fmt.Sscanf(text, "events-%d-%d-%d", &f.From, &f.To, &f.Erased) // the third number is optional, so the error is ignored
		if ours && n >= 2 && name == f.name() && (f.Writer == "" || isRandomName(f.Writer)) {
			return f, true
		}
	}
	return f, false
}

func isTemporary(name string) bool {
	ours := strings.HasPrefix(name, "events-") || strings.HasPrefix(name, manifestName+".") || strings.HasPrefix(name, partPrefix)
	return ours && strings.HasSuffix(name, ".tmp")
}
