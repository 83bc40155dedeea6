package queries

import (
	"encoding/base64"
	"encoding/json"
	"slices"

	"leat/eventstore"
)

// reconcileCursor holds the range and cutoff that a reconciliation's first page chose, and where the next page starts.
type reconcileCursor struct {
	horizon
	From    eventstore.Position  `json:"f"`
	To      eventstore.Position  `json:"t"`
	Dropped bool                 `json:"d,omitempty"`
	Next    eventstore.Position  `json:"p"`
	After   eventstore.MessageID `json:"a,omitempty"` // within the event at Next, the last message already checked
}

// lastPosition is the highest position allowed in a cursor, low enough that adding to it cannot overflow.
const lastPosition = 1 << 62

func (c *reconcileCursor) String() string {
	text, _ := json.Marshal(c) // cannot fail: it has only numbers and strings
	return base64.RawURLEncoding.EncodeToString(text)
}

// parseReconcileCursor parses the result of String. "" is the zero cursor.
func parseReconcileCursor(s string) (c reconcileCursor, err error) {
	if s == "" {
		return c, nil
	}
	text, err := base64.RawURLEncoding.DecodeString(s)
	if err != nil || json.Unmarshal(text, &c) != nil || c.String() != s ||
		!slices.IsSorted([]eventstore.Position{1, c.From, c.Next, c.To, c.Judged, c.Seen, lastPosition}) ||
		!slices.Contains([]string{"", behindTransaction, behindProjection}, c.Behind) {
		return c, invalid("cursor", "must be the nextCursor of an earlier page")
	}
	return c, nil
}
