package filter

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"hash/crc32"
	"math/bits"
	"strings"
	"time"

	"leat/eventstore/domain"
)

// The names of indexes. That of one file is named after it.
const (
	Extension    = ".filter"
	sharedPrefix = "filters-"
	sharedSuffix = ".bin"
)

// File is a file of an archive, as the manifest lists it.
type File struct {
	Name   string
	SHA256 domain.Digest
	Filter string // see column.entry; "" if there is none
}

// Files is a list of files, which the caller need not copy.
type Files struct {
	Len int
	At  func(i int) File
}

// IndexName returns the name of the index with the file's filter, or "" if the file has no valid entry for one.
func (f File) IndexName() string {
	c, valid := f.column()
	if !valid {
		return ""
	}
	return c.name(f)
}

// column is a filter's key and its place in an index.
type column struct {
	index
	key           [16]byte
	offset, width int // of its cell in each row
}

// The layout of an entry, before it is encoded in base64. Numbers are big-endian.
const (
	entryKey      = 0
	entryID       = entryKey + 16
	entryShared   = entryID + idBytes // 0 or 1
	entryRows     = entryShared + 1   // the logarithm to base 2
	entryRowBytes = entryRows + 1
	entryOffset   = entryRowBytes + 4
	entryWidth    = entryOffset + 4
	entryChecksum = entryWidth + 2 // CRC-32C of all that, followed by the file's SHA-256
	entryBytes    = entryChecksum + checksumBytes
)

// Limits of a valid entry. They bound what a reader allocates.
const (
	maxRowsLog  = 24
	maxRowBytes = 16 << 20
)

var (
	castagnoli    = crc32.MakeTable(crc32.Castagnoli)
	entryEncoding = base64.RawURLEncoding
)

// entry returns the text that the manifest keeps for the filter of a file.
func (c *column) entry(file domain.Digest) string {
	b := make([]byte, entryChecksum, entryChecksum+len(file))
	copy(b[entryKey:], c.key[:])
	copy(b[entryID:], c.id[:])
	if c.shared {
		b[entryShared] = 1
	}
	b[entryRows] = byte(bits.TrailingZeros(uint(c.rows)))
	binary.BigEndian.PutUint32(b[entryRowBytes:], uint32(c.rowBytes))
	binary.BigEndian.PutUint32(b[entryOffset:], uint32(c.offset))
	binary.BigEndian.PutUint16(b[entryWidth:], uint16(c.width))
	return entryEncoding.EncodeToString(binary.BigEndian.AppendUint32(b, crc32.Checksum(append(b, file[:]...), castagnoli)))
}

// column parses the file's entry. It is not valid if it is damaged, or was made for another version of the file.
func (f File) column() (c column, valid bool) {
	b, err := entryEncoding.DecodeString(f.Filter)
	if err != nil || len(b) != entryBytes || b[entryRows] > maxRowsLog {
		return c, false
	}
	copy(c.key[:], b[entryKey:])
	copy(c.id[:], b[entryID:])
	c.shared = b[entryShared] == 1
	c.rows = 1 << b[entryRows]
	c.rowBytes = int(binary.BigEndian.Uint32(b[entryRowBytes:]))
	c.offset = int(binary.BigEndian.Uint32(b[entryOffset:]))
	c.width = int(binary.BigEndian.Uint16(b[entryWidth:]))
	fits := c.width > 0 && c.offset >= 0 && c.offset <= c.rowBytes-c.width && c.rowBytes <= maxRowBytes
	return c, fits && c.entry(f.SHA256) == f.Filter
}

const idBytes = 12

// id identifies an index. It has the minute of its creation, and random bytes.
type id [idBytes]byte

func newID() (id id) {
	binary.BigEndian.PutUint32(id[:], uint32(time.Now().Unix()/60))
	rand.Read(id[4:])
	return id
}

// name returns the name of an index, given one of its files.
func (x *index) name(f File) string {
	if x.shared {
		return sharedPrefix + hex.EncodeToString(x.id[:]) + sharedSuffix
	}
	return f.Name + Extension
}

// maxMergeTime is how long a merge may take from its start until the manifest lists its index.
const maxMergeTime = 24 * time.Hour

// IsAbandoned reports whether a name is that of a shared index, or of its temporary file, that no running merge can be writing.
// Merges do not hold the archive's lock, so a younger one has to stay even if the manifest does not list it.
func IsAbandoned(name string) bool {
	rest, ours := strings.CutPrefix(name, sharedPrefix)
	digits, rest, found := strings.Cut(rest, sharedSuffix)
	id, err := hex.DecodeString(digits)
	if !ours || !found || err != nil || len(id) != idBytes || rest != "" && !strings.HasSuffix(rest, ".tmp") {
		return false
	}
	return time.Since(time.Unix(int64(binary.BigEndian.Uint32(id))*60, 0)).Abs() > maxMergeTime
}
