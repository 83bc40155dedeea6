package api

// Replay is the former name of Republish.
//
// Deprecated: Use Republish.
type Replay = Republish

// ReplayPage is the response of GET /v1/replays.
//
// Deprecated: Use RepublishPage.
type ReplayPage struct {
	Replays    []Republish `json:"replays" nullable:"false"`
	NextCursor string      `json:"nextCursor,omitempty" doc:"absent on the last page"`
}

// Appender writes itself as JSON and preserves the bytes of its payloads.
//
// Deprecated: Use Append, which accepts every type of this package.
type Appender interface {
	AppendJSON(b []byte) []byte
}

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (m Message) AppendJSON(b []byte) []byte { return mustAppendJSON(b, m) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (r PublishRequest) AppendJSON(b []byte) []byte { return mustAppendJSON(b, r) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (d Delivery) AppendJSON(b []byte) []byte { return mustAppendJSON(b, d) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (r PollResult) AppendJSON(b []byte) []byte { return mustAppendJSON(b, r) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (m StoredMessage) AppendJSON(b []byte) []byte { return mustAppendJSON(b, m) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (p MessagePage) AppendJSON(b []byte) []byte { return mustAppendJSON(b, p) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (p DeadLetterPage) AppendJSON(b []byte) []byte { return mustAppendJSON(b, p) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (p EventPage) AppendJSON(b []byte) []byte { return mustAppendJSON(b, p) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (h History) AppendJSON(b []byte) []byte { return mustAppendJSON(b, h) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (l Lineage) AppendJSON(b []byte) []byte { return mustAppendJSON(b, l) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (m LineageMessage) AppendJSON(b []byte) []byte { return mustAppendJSON(b, m) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (f MessagesFrame) AppendJSON(b []byte) []byte { return mustAppendJSON(b, f) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (f DeliveriesFrame) AppendJSON(b []byte) []byte { return mustAppendJSON(b, f) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (m StreamMessage) AppendJSON(b []byte) []byte { return mustAppendJSON(b, m) }

// AppendJSON implements Appender.
//
// Deprecated: Use Append.
func (p StreamPage) AppendJSON(b []byte) []byte { return mustAppendJSON(b, p) }
