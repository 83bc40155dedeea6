package api

import (
	"encoding/json"
	"time"

	"leat/eventstore/domain"
)

// LinkPatch changes a link. Missing fields keep their values.
type LinkPatch struct {
	RewriteKey json.RawMessage `json:"rewriteKey,omitempty" doc:"routing key of the copies; null: the key of the message"`
	Enabled    *bool           `json:"enabled,omitempty"`
}

// Link copies messages from one channel to another.
type Link struct {
	ID         domain.LinkID `json:"id"`
	Source     string        `json:"source"`
	Target     string        `json:"target"`
	Match      Match         `json:"match"`
	RewriteKey *string       `json:"rewriteKey,omitempty"`
	Enabled    bool          `json:"enabled"`
	DeclaredAt time.Time     `json:"declaredAt"`
}

// LinkPage is a page of links, in the order of their ids.
type LinkPage struct {
	Links      []Link `json:"links" nullable:"false"`
	NextCursor string `json:"nextCursor,omitempty" doc:"absent on the last page"`
}
