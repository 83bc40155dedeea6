package eventstore

import "time"

// DurableStream holds the attributes with which a Durable Streams client created a stream.
type DurableStream struct {
	ContentType string     `json:"contentType"`
	ExpiresAt   *time.Time `json:"expiresAt,omitempty"` // when the stream is deleted; nil: no fixed expiry
	Fork        *Fork      `json:"fork,omitempty"`      // nil: the stream is no fork
}

// Fork describes the stream from which a forked stream got its first messages.
type Fork struct {
	Source    string `json:"source"`              // name of the source stream
	Offset    Offset `json:"offset"`              // the fork has the source's messages before this offset
	SubOffset int64  `json:"subOffset,omitempty"` // plus this many further messages, or bytes of the next message
	// Ancestors are the source, its source, and so on.
	Ancestors []string `json:"ancestors"`
	// Epochs has the offset where each epoch begins. Offsets of the source are valid in the fork, as those from before a
	// restore are valid after it.
	Epochs map[Position]Offset `json:"epochs"`
}
