package eventstore

import (
	"time"

	"leat/eventstore/domain"
)

// DurableStream holds the attributes with which a Durable Streams client created a stream.
type DurableStream struct {
	ContentType string     `json:"contentType"`
	ExpiresAt   *time.Time `json:"expiresAt,omitempty"` // when the stream is deleted; nil: no fixed expiry
	Fork        *Fork      `json:"fork,omitempty"`      // nil: the stream is no fork
}

// Fork describes the stream from which a forked stream got its first messages.
type Fork struct {
	Source    string        `json:"source"`              // name of the source stream
	Offset    domain.Offset `json:"offset"`              // the fork has the source's messages before this offset
	SubOffset int64         `json:"subOffset,omitempty"` // extra messages after Offset that the fork inherits, or bytes of the next message
	// Ancestors are the source, its source, and so on.
	Ancestors []string `json:"ancestors"`
	// Epochs has the first offset of each epoch (generation of the stream's history). It keeps the source's offsets
	// valid in the fork, just as offsets from before a database restore stay valid after it.
	Epochs map[domain.Position]domain.Offset `json:"epochs"`
}
