package handled

import (
	"bytes"
	"encoding/json"
	"time"

	"leat/eventstore/domain"
)

// Original is what the header leat-parked says about the stream's message of which a parked one is the copy.
type Original struct {
	Offset      *domain.Offset   `json:"offset"`
	Version     int64            `json:"version"`
	MessageID   domain.MessageID `json:"messageId"`   // 0 if a release up to 1.15.0 has parked it
	PublishedAt time.Time        `json:"publishedAt"` // zero likewise
}

// ParkedOriginal reads the header leat-parked. It reports false for any other message.
func ParkedOriginal(headers json.RawMessage) (Original, bool) {
	if !bytes.Contains(headers, []byte(`"leat-parked"`)) {
		return Original{}, false
	}
	var fields struct {
		Parked Original `json:"leat-parked"`
	}
	ok := json.Unmarshal(headers, &fields) == nil && fields.Parked.Offset != nil
	return fields.Parked, ok
}
