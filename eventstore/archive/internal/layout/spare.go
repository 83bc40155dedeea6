package layout

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"weak"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// maxSpareMemory is how much of a spare stays in memory.
const maxSpareMemory = 4 << 20

// spare keeps a broker's own copy of the transactions in the manifest's parts, so that it can write a lost part again. Most of
// it is in a temporary file, at about 3 bytes for a transaction. It also lets the broker's listings share each part that one of
// them has loaded or written. It is safe for concurrent use.
type spare struct {
	mu       sync.Mutex
	byDigest map[domain.Digest]*spared
	loaded   sync.Map                // a weak pointer to the partContent of each Part.SHA256
	saved    atomic.Pointer[Listing] // the version that the broker has saved last
	inMemory int
	file     *os.File // closed by the garbage collector
	size     int64
}

// spared is the transactions of one part.
type spared struct {
	digest       domain.Digest
	packed       []byte // nil: they are in the file
	offset, size int64
}

// noteSaved offers a version that was just saved to the broker's other listings.
func (s *spare) noteSaved(l *Listing) {
	if s != nil {
		s.saved.Store(l)
	}
}

// savedAs returns the listing of a manifest.json if that is the one which the broker has saved last, or nil.
func (s *spare) savedAs(text []byte, version storage.Version) *Listing {
	if s == nil {
		return nil
	}
	if l := s.saved.Load(); l != nil && l.version == version && bytes.Equal(l.text, text) {
		return l
	}
	return nil
}

// contentOf returns the content of a part that is already in memory, or nil.
func (s *spare) contentOf(p *Part) *partContent {
	if s == nil {
		return nil
	}
	if known, found := s.loaded.Load(p.SHA256); found {
		if content := known.(weak.Pointer[partContent]).Value(); content != nil && len(content.files) == p.Files {
			return content
		}
	}
	return nil
}

// newContent returns the content of a part, whose entries are given in both forms. A nil spare keeps no copy.
func (s *spare) newContent(p *Part, whole, files []File) *partContent {
	content := &partContent{files: files, fingerprint: fingerprintOf(files)}
	if s != nil {
		content.spared = s.keep(whole)
		pointer := weak.Make(content)
		s.loaded.Store(p.SHA256, pointer)
		runtime.AddCleanup(content, func(sum domain.Digest) { s.loaded.CompareAndDelete(sum, pointer) }, p.SHA256)
	}
	return content
}

// keep copies the transactions of whole entries.
func (s *spare) keep(whole []File) *spared {
	var packed []byte
	for i := range whole {
		packed = packText(packed, whole[i].Transactions)
	}
	kept := &spared{digest: sha256.Sum256(packed), size: int64(len(packed))}
	s.mu.Lock()
	defer s.mu.Unlock()
	if known := s.byDigest[kept.digest]; known != nil { // a rewritten part has the same transactions
		return known
	}
	if s.inMemory+len(packed) <= maxSpareMemory || s.write(kept, packed) != nil { // a full disk must not stop the archive
		kept.packed = slices.Clone(packed)
		s.inMemory += len(packed)
	}
	if s.byDigest == nil {
		s.byDigest = map[domain.Digest]*spared{}
	}
	s.byDigest[kept.digest] = kept
	return kept
}

func (s *spare) write(kept *spared, packed []byte) (err error) {
	if s.file == nil {
		if s.file, err = storage.NewTempFile(); err != nil {
			return err
		}
	}
	if _, err := s.file.WriteAt(packed, s.size); err != nil {
		return err
	}
	kept.offset = s.size
	s.size += kept.size
	return nil
}

// recover returns the entries of a part as they were stored, apart from summaries that were invalid.
func (s *spare) recover(part *partContent) ([]File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	packed := part.spared.packed
	if packed == nil {
		packed = make([]byte, part.spared.size)
		if _, err := s.file.ReadAt(packed, part.spared.offset); err != nil {
			return nil, fmt.Errorf("read the broker's copy of the manifest: %w", err)
		}
	}
	if sha256.Sum256(packed) != part.spared.digest {
		return nil, errors.New("the broker's copy of the manifest is damaged")
	}
	whole := slices.Clone(part.files)
	for i := range whole {
		f := &whole[i]
		f.Transactions, packed = unpackText(packed)
		if f.summary != nil {
			f.Index = base64.StdEncoding.EncodeToString(f.Bind(f.summary))
		}
	}
	return whole, nil
}

// The first byte of a packed text.
const (
	packedAsSpans = iota // the number of spans, and the distance of each bound from the one before
	packedAsIs           // the length, and the text
)

// packText appends a multirange. It packs the form that brokers write, and copies any other.
func packText(to []byte, text string) []byte {
	if packed, ok := packSpans(to, text); ok {
		return packed
	}
	return append(binary.AppendUvarint(append(to, packedAsIs), uint64(len(text))), text...)
}

func packSpans(to []byte, text string) (_ []byte, ok bool) {
	var (
		bounds   []byte
		spans    uint64
		previous int64
	)
	bound := func(prefix string) bool {
		digits := 0
		if len(text) <= len(prefix) || text[:len(prefix)] != prefix || text[len(prefix)] == '0' {
			return false
		}
		text = text[len(prefix):]
		var n int64
		for ; digits < min(len(text), 18) && text[digits]-'0' <= 9; digits++ {
			n = 10*n + int64(text[digits]-'0')
		}
		text = text[digits:]
		bounds = binary.AppendVarint(bounds, n-previous)
		previous = n
		return digits > 0
	}
	for prefix := "{["; text != ")}" || spans == 0; prefix = "),[" {
		if !bound(prefix) || !bound(",") {
			return nil, false
		}
		spans++
	}
	return append(binary.AppendUvarint(append(to, packedAsSpans), spans), bounds...), true
}

// unpackText returns the first text of what packText has appended, and the rest.
func unpackText(packed []byte) (text string, rest []byte) {
	count, n := binary.Uvarint(packed[1:])
	rest = packed[1+n:]
	if packed[0] == packedAsIs {
		return string(rest[:count]), rest[count:]
	}
	var bound int64
	spans := []byte("{")
	for range count {
		for _, before := range []byte("[,") {
			distance, n := binary.Varint(rest)
			rest = rest[n:]
			bound += distance
			spans = strconv.AppendInt(append(spans, before), bound, 10)
		}
		spans = append(spans, "),"...)
	}
	return string(bytes.TrimSuffix(spans, []byte(","))) + "}", rest
}
