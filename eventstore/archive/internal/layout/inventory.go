package layout

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// Inventory is what a store has, beside what a manifest lists. It keeps no names of the listed files, which would take half as
// much memory again as the manifest.
type Inventory struct {
	Others map[string]int64 // the sizes of all but the listed files, their trees and their indexes

	manifest *Manifest
	listed   []storedFile // by the number of the entry
}

type storedFile struct {
	size        int64
	found, tree bool
}

// TakeInventory lists the store. It restores the flag Tree of the entries, which older releases drop when they save the manifest.
func (m *Manifest) TakeInventory(dir storage.Store) (*Inventory, error) {
	v := &Inventory{Others: map[string]int64{}, manifest: m, listed: make([]storedFile, len(m.Files))}
	return v, dir.Walk(func(name string, size int64) {
		switch i, extension := m.entryOf(name); {
		case i >= 0 && extension == "":
			v.listed[i].found, v.listed[i].size = true, size
		case i >= 0 && extension == treeExtension:
			v.listed[i].tree, m.Files[i].Tree = true, true
		case i < 0 || extension != indexExtension:
			v.Others[name] = size
		}
	})
}

// entryOf finds the entry with whose name a name begins. It returns the entry's number or -1, and the rest of the name.
func (m *Manifest) entryOf(name string) (i int, rest string) {
	digits, _, _ := strings.Cut(strings.TrimPrefix(name, "events-"), "-")
	from, _ := strconv.ParseInt(digits, 10, 64) // the name is compared in any case
	for i, _ = m.entryFrom(domain.Position(from)); i < len(m.Files) && m.Files[i].From == domain.Position(from); i++ {
		if rest, found := strings.CutPrefix(name, m.Files[i].Name); found {
			return i, rest
		}
	}
	return -1, ""
}

func (m *Manifest) entryFrom(p domain.Position) (i int, found bool) {
	return slices.BinarySearchFunc(m.Files, p, func(f File, p domain.Position) int { return cmp.Compare(f.From, p) })
}

// checkSizes returns ArchiveDamaged if listed files are missing or have the wrong size.
func (v *Inventory) checkSizes(dir storage.Store) error {
	var damage DamageList
	for i, stored := range v.listed {
		if f := &v.manifest.Files[i]; !stored.found {
			damage.Add(f.Blame(fmt.Errorf("a file of the manifest is not there: %s", dir.Path(f.Name))))
		} else if stored.size != f.Size {
			damage.Add(f.Blame(fmt.Errorf("%s has %d bytes, and the manifest says %d: it was cut, or changed", dir.Path(f.Name), stored.size, f.Size)))
		}
	}
	return damage.Err()
}

// Incomplete returns the listed files that are missing, have the wrong size, or lack their .tree file.
func (v *Inventory) Incomplete() (names []string) {
	for i, stored := range v.listed {
		if f := &v.manifest.Files[i]; !stored.found || stored.size != f.Size || f.Tree && !stored.tree {
			names = append(names, f.Name)
		}
	}
	return names
}

// Leftovers returns the files that a run has written and the manifest does not list, in the order of their names.
func (v *Inventory) Leftovers() (left []string) {
	m := v.manifest
	used := map[string]bool{}
	for i := range m.Files {
		used[m.Files[i].Filtered().IndexName()] = true
	}
	for _, p := range m.Parts {
		used[p.Name] = true
	}
	for name := range v.Others {
		owner := name
		for _, extension := range sidecarExtensions {
			owner = strings.TrimSuffix(owner, extension)
		}
		if i, rest := m.entryOf(owner); used[owner] || i >= 0 && rest == "" {
			if strings.HasSuffix(name, filter.Extension) && !used[name] { // a merge has copied it
				left = append(left, name)
			}
			continue
		}
		// An unlisted file that starts at the same position as a listed one is a leftover: its writer stopped before
		// listing or removing it.
		f, finished := ParseName(owner)
		_, replaced := m.entryFrom(f.From)
		if finished && (f.From > m.Last() || f.Writer != "" || replaced) || IsTemporary(name) || IsPart(name) || filter.IsAbandoned(name) {
			left = append(left, name)
		}
	}
	slices.Sort(left)
	return left
}
