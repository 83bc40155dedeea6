package archive

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"leat/eventstore"
)

// lock makes this process the only writer of the folder. The lock ends with the process, even if
// the process is killed.
func lock(dir string) (unlock func() error, err error) {
	folder, err := os.Open(dir)
	if err != nil {
		return nil, fmt.Errorf("open the archive: %w", err)
	}
	if err := syscall.Flock(int(folder.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = folder.Close() // nothing was done with it
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("%s is being written by another leat archive", dir)
		}
		return nil, fmt.Errorf("lock the archive %s: %w", dir, err)
	}
	return func() error {
		// A program that starts at this moment shares the open folder for a while, and the lock with it.
		return errors.Join(syscall.Flock(int(folder.Fd()), syscall.LOCK_UN), folder.Close())
	}, nil
}

// begin reads the manifest before a run, or writes an empty one. Then it removes files that a
// killed run has left: unfinished files, and files that the manifest does not list. The caller
// must hold the lock.
func begin(dir string) (m Manifest, err error) {
	if m, err = Open(dir); err != nil {
		return m, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return m, err
	}
	known := false
	var left []string
	for _, entry := range entries {
		name := entry.Name()
		switch f, finished := fileOf(strings.TrimSuffix(name, treeExtension)); {
		case name == manifestName:
			known = true
		case finished && (f.From > m.last() || m.replaced(f)), isTemporary(name):
			left = append(left, name)
		}
	}
	if !known {
		for _, name := range left {
			if !isTemporary(name) {
				return m, fmt.Errorf("%s has %s, but no %s: put it back, or archive into another folder", dir, name, manifestName)
			}
		}
		if err := m.save(dir); err != nil {
			return m, fmt.Errorf("write the manifest: %w", err)
		}
	}
	for _, name := range left {
		err = errors.Join(err, os.Remove(filepath.Join(dir, name)))
	}
	return m, err
}

// last returns the last position of the archive, or 0.
func (m *Manifest) last() eventstore.Position {
	if len(m.Files) == 0 {
		return 0
	}
	return m.Files[len(m.Files)-1].To
}

// replaced reports whether the manifest has another file for the same range. One of the two
// was written anew, and the run ended before it removed the old one, or named the new one.
func (m *Manifest) replaced(f File) bool {
	return slices.ContainsFunc(m.Files, func(known File) bool { return known.From == f.From && known.To == f.To && known.Name != f.Name })
}

// fileOf parses the name of a finished file.
func fileOf(name string) (f File, ok bool) {
	for _, format := range []Format{NDJSON, Parquet} {
		text, ours := strings.CutSuffix(name, format.codec().extension())
		f = File{Name: name, Format: format}
		n, _ := fmt.Sscanf(text, "events-%d-%d-%d", &f.From, &f.To, &f.Erased) // a name may end after the second number
		if ours && n >= 2 && name == f.name() {
			return f, true
		}
	}
	return f, false
}

func isTemporary(name string) bool {
	ours := strings.HasPrefix(name, "events-") || strings.HasPrefix(name, manifestName+".")
	return ours && strings.HasSuffix(name, ".tmp")
}
