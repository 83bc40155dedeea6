package queries

import (
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
)

// borrowedBytes has bytes of the connection's buffer. They are valid until the next row.
type borrowedBytes []byte

// ScanBytes keeps the bytes without copying them.
func (b *borrowedBytes) ScanBytes(v []byte) error {
	*b = v
	return nil
}

// reusableIDArray is an array that uses the same memory for all rows.
type reusableIDArray []eventstore.MessageID

// SetDimensions makes room for the array. nil means null.
func (l *reusableIDArray) SetDimensions(dimensions []pgtype.ArrayDimension) error {
	if dimensions == nil {
		*l = nil
		return nil
	}
	n := 0 // an empty array has no dimensions
	for _, d := range dimensions {
		n = int(d.Length)
	}
	*l = slices.Grow((*l)[:0], n)[:n]
	return nil
}

// ScanIndex returns the target of element i.
func (l *reusableIDArray) ScanIndex(i int) any { return (*int64)(&(*l)[i]) }

// ScanIndexType returns the type of the elements.
func (l *reusableIDArray) ScanIndexType() any { return new(int64) }

// reuseString converts text to a string. If it equals before, it returns that string to avoid an allocation.
func reuseString(before string, text []byte) string {
	if before == string(text) {
		return before
	}
	return string(text)
}
