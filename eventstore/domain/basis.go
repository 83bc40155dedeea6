package domain

import (
	"strconv"
	"strings"
)

// Basis is the fingerprint of a key's history in a versioned stream. It shows whether a state that was derived from that
// history is still valid. Applications treat its text as opaque; projections/streams/key_page.sql describes the elements.
type Basis []int64

const basisLength = 4

// ParseBasis parses the result of Basis.String. It returns nil for any other text.
func ParseBasis(text string) (basis Basis) {
	if strings.Count(text, ".") != basisLength-1 {
		return nil
	}
	for part := range strings.SplitSeq(text, ".") {
		n, err := strconv.ParseInt(part, 36, 64)
		if err != nil {
			return nil
		}
		basis = append(basis, n)
	}
	return basis
}

func (b Basis) String() string {
	parts := make([]string, len(b))
	for i, n := range b {
		parts[i] = strconv.FormatInt(n, 36)
	}
	return strings.Join(parts, ".")
}
