package archivetest

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
)

// Filters follows the filters of an archive through its changes.
type Filters struct {
	Location string
	keys     map[string]string // the name of the file of each key that Note has seen
}

// keyCharacters is how many characters at the start of an entry's member filter belong to the key.
const keyCharacters = 21

func (f *Filters) open() (storage.Store, layout.Manifest, error) {
	dir, err := storage.At(context.Background(), f.Location)
	if err != nil {
		return nil, layout.Manifest{}, err
	}
	m, err := layout.ReadManifest(dir)
	return dir, m, err
}

// Note notes the current keys. It returns the sorted names of the indexes that have the filters, with "" if a file has none.
func (f *Filters) Note() (indexes []string, err error) {
	_, m, err := f.open()
	if f.keys == nil {
		f.keys = map[string]string{}
	}
	for i := range m.Files {
		file := m.Files[i].Filtered()
		if file.Filter != "" {
			f.keys[file.Filter[:keyCharacters]] = file.Name
		}
		indexes = append(indexes, file.IndexName())
	}
	slices.Sort(indexes)
	return slices.Compact(indexes), err
}

// CheckReplaced returns an error if the archive still has the key of a file that was replaced since Note saw it. Otherwise it
// returns the number of such files.
func (f *Filters) CheckReplaced() (replaced int, err error) {
	dir, m, err := f.open()
	if err != nil {
		return 0, err
	}
	sizes, err := storage.List(dir)
	if err != nil {
		return 0, err
	}
	var all []byte
	for name := range sizes {
		data, err := dir.ReadFile(name)
		if err != nil {
			return 0, err
		}
		all = append(all, data...)
	}
	for key, name := range f.keys {
		if slices.ContainsFunc(m.Files, func(listed layout.File) bool { return listed.Name == name }) {
			continue
		}
		replaced++
		if bytes.Contains(all, []byte(key)) {
			return replaced, fmt.Errorf("the key to the filter of %s remains", name)
		}
	}
	return replaced, nil
}

// Candidates returns the names of the files whose filters allow a value.
func (f *Filters) Candidates(value string) (names []string, err error) {
	dir, m, err := f.open()
	if err != nil {
		return nil, err
	}
	may, err := filter.NewProbe(filter.Value(value)).Files(dir, len(m.Files), m.Filtered().At)
	for i := range may {
		if may[i] {
			names = append(names, m.Files[i].Name)
		}
	}
	return names, err
}

// IsSharedIndex reports whether a name is that of an index with the filters of several files, or of its temporary file. An
// unlisted one may stay for a day, and reveals nothing.
func IsSharedIndex(name string) bool { return strings.HasPrefix(name, "filters-") }
