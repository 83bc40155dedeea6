package domain

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
)

// MaxCauses is how many causes a message may name.
const MaxCauses = 100

// ParseCauses parses message ids that are separated by commas, such as "17, 18". A blank text has none.
func ParseCauses(text string) (ids []MessageID, err error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	for item := range strings.SplitSeq(text, ",") {
		id, err := ParseMessageID(strings.TrimSpace(item))
		if err != nil {
			return nil, fmt.Errorf("must be message ids, such as 17,18; it has %.40q", item)
		}
		if len(ids) == MaxCauses {
			return nil, fmt.Errorf("must have at most %d message ids", MaxCauses)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// AppendCauses appends the IDs to b as a comma-separated list, the format that ParseCauses reads.
func AppendCauses(b []byte, ids []MessageID) []byte {
	for i, id := range ids {
		if i > 0 {
			b = append(b, ',')
		}
		b = strconv.AppendInt(b, int64(id), 10)
	}
	return b
}

// CausesIn returns the causedBy ids in the data of a message.published event. A plain text search is safe, because the
// quoted key cannot occur inside a JSON string, where quotes are escaped.
func CausesIn(data []byte) []MessageID {
	_, rest, found := bytes.Cut(data, []byte(`"causedBy":`))
	if !found {
		return nil
	}
	list, _, _ := bytes.Cut(bytes.TrimLeft(rest, " ["), []byte("]"))
	ids, _ := ParseCauses(string(list)) // cannot fail for a list that Leat wrote
	return ids
}
