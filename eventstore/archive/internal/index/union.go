package index

import (
	"iter"
	"slices"
)

// Union returns a summary that allows whatever one of the given ones allows, so that a lookup can skip many files at once. A nil
// summary allows anything.
func Union(summaries iter.Seq[*Keys]) *Keys {
	all := &Keys{}
	first, listsKinds := true, true
	for k := range summaries {
		if k == nil {
			return nil
		}
		earliest, version := k.Earliest, k.Version
		if !first {
			earliest = min(earliest, all.Earliest)
			version = min(version, all.Version)
		}
		if !k.Detailed() {
			version = 0
		}
		all.merge(k)
		all.Earliest = earliest
		all.Version = version
		listsKinds = listsKinds && k.ListsKinds()
		first = false
	}
	if !listsKinds {
		all.Kinds = nil
	}
	all.limitSpans(maxSpansPerUnion)
	all.Compact(nil)
	return all
}

const maxSpansPerUnion = 256

// Compact makes a summary that stays in memory as small as possible. It shares what it has in common with another one. Both
// may be nil.
func (k *Keys) Compact(other *Keys) {
	if k == nil {
		return
	}
	for i, set := range k.spanSets() {
		if other != nil && len(*set) > 0 && slices.Equal(*set, *other.spanSets()[i]) { // consecutive files mostly have the same channels
			*set = *other.spanSets()[i]
		} else if cap(*set) > len(*set) {
			*set = slices.Clone(*set)
		}
	}
	if other != nil && slices.Equal(k.Kinds, other.Kinds) {
		k.Kinds = other.Kinds
	}
}
