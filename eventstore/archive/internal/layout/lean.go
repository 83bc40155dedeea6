package layout

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// A stored entry has up to 25 KB, nearly all of it in two members. So an entry that was read or saved is lean: Transactions
// and Index are empty, and memory has only what follows. A save completes it from the stored entry.
type leanMembers struct {
	summary        *index.Keys     // the decoded Index, which is shared; nil if that is missing or invalid
	claimsIndex    bool            // Index was not empty
	transactionsTo domain.Position // the end of the file, or of its last transaction if that is later; 0 without Transactions
}

// lean returns the lean form of stored entries.
func lean(whole []File) []File { return leanOf(whole, whole) }

// leanOf returns the lean form of entries, some of which may be lean already. whole are the same entries, completed.
func leanOf(entries, whole []File) []File {
	files := make([]File, len(entries))
	var previous *index.Keys
	for i := range files {
		f := &files[i]
		*f = entries[i]
		if f.Index != "" {
			f.claimsIndex = true
			f.summary = f.Summary() // newly decoded, so not shared yet
			f.summary.Compact(previous)
		}
		f.transactionsTo = transactionsEnd(&whole[i])
		f.Transactions = ""
		f.Index = ""
		previous = f.summary
	}
	return files
}

// transactionsEnd returns the transactionsTo of a whole entry. Its spans are in order.
func transactionsEnd(f *File) domain.Position {
	if f.Transactions == "" {
		return 0
	}
	last := f.Transactions[strings.LastIndexByte(f.Transactions, ',')+1:]
	end, _ := strconv.ParseInt(strings.Trim(last, " )]}"), 10, 64) // 0 if there is no span
	return max(f.To, domain.Position(end))
}

// complete returns entries as they are to be stored. stored has the earlier versions of the first ones. Transactions that were
// once recorded always stay, because a restored log no longer knows them.
func complete(entries, stored []File) []File {
	whole := append([]File{}, entries...)
	for i := range whole {
		f := &whole[i]
		if i < len(stored) && stored[i].From == f.From {
			f.Transactions = cmp.Or(stored[i].Transactions, f.Transactions)
			if stored[i].SHA256 == f.SHA256 { // the summary of a replaced file could confirm a guess at an erased key
				f.Index = cmp.Or(f.Index, stored[i].Index)
			}
		}
		f.leanMembers = leanMembers{}
	}
	return whole
}

// Summary is ReadSummary without the copy. Callers must not modify the result.
func (f *File) Summary() *index.Keys {
	if f.Index == "" {
		return f.summary
	}
	data, err := base64.StdEncoding.DecodeString(f.Index)
	if k := new(index.Keys); err == nil && f.decodeIndexData(data, k) {
		return k
	}
	return nil
}

// ClaimsIndex reports whether the entry has a summary, even an invalid one.
func (f *File) ClaimsIndex() bool { return f.claimsIndex || f.Index != "" }

// Whole returns the entries as they are stored. If dir is nil, those of the parts stay lean.
func (m *Manifest) Whole(dir storage.Store) ([]File, error) {
	whole := make([]File, 0, len(m.Files))
	for _, p := range m.Parts {
		var stored []File
		if dir != nil {
			var err error
			if stored, err = p.read(dir); err != nil {
				return nil, err
			}
		}
		whole = append(whole, complete(m.Files[len(whole):][:p.Files], stored)...)
	}
	return append(whole, complete(m.Files[len(whole):], m.Stored().whole)...), nil
}

// TransactionsAt loads the recorded transactions of the files that have one which may include a position. It returns a
// PostgreSQL multirange for each file. known is false if the position's own file has no record.
func (l *Listing) TransactionsAt(dir storage.Store, p domain.Position) (multiranges []string, known bool, err error) {
	for {
		multiranges, known, err = l.transactionsAt(dir, p)
		if !errors.Is(err, fs.ErrNotExist) {
			return multiranges, known, err
		}
		next, failure := l.Refresh(dir) // a writer may have replaced the part, which changes no transactions
		if failure != nil || next == l || next.Last() < l.Last() {
			return nil, false, fmt.Errorf("read the manifest: %w", cmp.Or(failure, err))
		}
		l = next
	}
}

func (l *Listing) transactionsAt(dir storage.Store, p domain.Position) (multiranges []string, known bool, err error) {
	reaches := func(f File) bool { return f.From <= p && p <= f.transactionsTo }
	add := func(files, whole []File) {
		for i, f := range files {
			if reaches(f) {
				multiranges = append(multiranges, whole[i].Transactions)
				known = p <= f.To
			}
		}
	}
	for part, files := range l.Parts() {
		if slices.ContainsFunc(files, reaches) {
			whole, err := part.read(dir)
			if err != nil {
				return nil, false, err
			}
			add(files, whole)
		}
	}
	add(l.newest, l.whole)
	return multiranges, known, nil
}
