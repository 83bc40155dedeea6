package filter

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"math/bits"
	"os"
	"slices"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// The size of a new filter. It gives about one false positive in 30,000 files.
const (
	bitsPerTerm  = 26
	minCellBytes = 32
	maxCellBytes = 256
)

// bitsSetPerTerm is part of the stored format.
const bitsSetPerTerm = 16

// Bit returns the nth of a term's bits in a Bloom filter of some size. Each filter has a seed of its own, because files with the
// same values would otherwise have the same false positives.
func (t Term) Bit(seed uint64, n, size int) int {
	const gamma = 0x9e3779b97f4a7c15
	bit, _ := bits.Mul64(mix(uint64(t)+seed+gamma*uint64(n)), uint64(size))
	return int(bit)
}

// row returns the number of the term's cell.
func (t Term) row(rows int) int {
	row, _ := bits.Mul64(uint64(t), uint64(rows))
	return int(row)
}

// Filter is the filter of a file, before it is stored.
type Filter struct {
	column
	cells []byte // encrypted
}

// New returns a filter of terms, under a new key. It reorders the terms.
func New(terms []Term) *Filter {
	slices.Sort(terms)
	terms = slices.Compact(terms)
	size := len(terms) * bitsPerTerm / 8
	c := column{id: newID(), rows: 1}
	for size > c.rows*maxCellBytes {
		c.rows *= 4
	}
	c.width = max(minCellBytes, (size+c.rows-1)/c.rows)
	c.rowBytes = c.width
	rand.Read(c.key[:])
	return &Filter{c, c.fill(terms)}
}

// Size returns the filter's size in bytes.
func (f *Filter) Size() int { return len(f.cells) }

// Save stores the filter beside its file, and returns the text for the file's entry in the manifest.
func (f *Filter) Save(dir storage.Store, of File) (entry string, err error) {
	data := make([]byte, 0, f.size())
	for row := range f.rows {
		cell := f.cells[row*f.width:][:f.width]
		data = f.appendChecksum(append(data, cell...), row, cell)
	}
	return f.entry(of.SHA256), dir.Write(of.Name+Extension, func(file *os.File) error {
		_, err := file.Write(data)
		return err
	})
}

// DigestOf returns what Digests has to report for a file with these terms.
func DigestOf(f File, terms []Term) domain.Digest {
	c, valid := f.column()
	if !valid {
		return domain.Digest{}
	}
	return sha256.Sum256(c.fill(terms))
}

// fill returns the encrypted cells of a filter.
func (c *column) fill(terms []Term) []byte {
	cells := make([]byte, c.rows*c.width)
	seed := c.seed()
	for _, t := range terms {
		cell := cells[t.row(c.rows)*c.width:]
		for n := range bitsSetPerTerm {
			bit := t.Bit(seed, n, 8*c.width)
			cell[bit/8] |= 1 << (bit % 8)
		}
	}
	stream := c.keystream()
	for row := range c.rows {
		for i := range c.width {
			cells[row*c.width+i] ^= stream.at(row, i)
		}
	}
	return cells
}

// mayHave tests a term against its row of the index. It decrypts only the bytes that it looks at.
func (c *column) mayHave(t Term, cells []byte, stream *keystream) bool {
	seed, row := c.seed(), t.row(c.rows)
	for n := range bitsSetPerTerm {
		bit := t.Bit(seed, n, 8*c.width)
		if (cells[c.offset+bit/8]^stream.at(row, bit/8))&(1<<(bit%8)) == 0 {
			return false
		}
	}
	return true
}

// seed also identifies the filter, wherever merges move it.
func (c *column) seed() uint64 {
	return binary.LittleEndian.Uint64(c.key[:]) ^ binary.LittleEndian.Uint64(c.key[8:])
}

// keystream is AES in counter mode, with random access. The counter is the row, followed by the number of the block in the cell.
type keystream struct {
	cipher     cipher.Block
	row, block int // of pad
	pad        [aes.BlockSize]byte
}

func (c *column) keystream() *keystream {
	block, _ := aes.NewCipher(c.key[:]) // it fails only for a key of another size
	return &keystream{cipher: block, row: -1}
}

// at returns the byte that encrypts a byte of a cell.
func (s *keystream) at(row, i int) byte {
	if block := i / aes.BlockSize; row != s.row || block != s.block {
		s.row, s.block = row, block
		binary.BigEndian.PutUint64(s.pad[:], uint64(row))
		binary.BigEndian.PutUint64(s.pad[8:], uint64(block))
		s.cipher.Encrypt(s.pad[:], s.pad[:])
	}
	return s.pad[i%aes.BlockSize]
}
