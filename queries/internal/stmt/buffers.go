package stmt

import (
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore/domain"
)

// BorrowedBytes has bytes of the connection's buffer. They are valid until the next row.
type BorrowedBytes []byte

// ScanBytes keeps the bytes without copying them.
func (b *BorrowedBytes) ScanBytes(v []byte) error {
	*b = v
	return nil
}

// ReusableIDArray is an array that uses the same memory for all rows.
type ReusableIDArray []domain.MessageID

// SetDimensions makes room for the array. nil means null.
func (l *ReusableIDArray) SetDimensions(dimensions []pgtype.ArrayDimension) error {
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
func (l *ReusableIDArray) ScanIndex(i int) any { return (*int64)(&(*l)[i]) }

// ScanIndexType returns the type of the elements.
func (l *ReusableIDArray) ScanIndexType() any { return new(int64) }

// ReuseString converts text to a string. If it equals before, it returns that string to avoid an allocation.
func ReuseString(before string, text []byte) string {
	if before == string(text) {
		return before
	}
	return string(text)
}
