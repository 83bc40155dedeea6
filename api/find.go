package api

import (
	"time"

	"leat/eventstore/domain"
)

// FindRequest selects messages by their content. Messages must match all fields that are set.
type FindRequest struct {
	Channels   string            `json:"channels,omitempty" maxLength:"255" doc:"pattern of the names of channels where the messages were published or copied, and which may be deleted: words with dots between them, where * is one word and # is any number of words; default: all channels that you may read"`
	Text       string            `json:"text,omitempty" maxLength:"255" doc:"words, in any case and order. Each must be in the id of the message, or in its channel, routingKey, dedupId, headers or payload. 4711 finds order-4711, and not 47110"`
	RoutingKey *string           `json:"routingKey,omitempty" maxLength:"255"`
	DedupID    string            `json:"dedupId,omitempty"`
	Headers    map[string]string `json:"headers,omitempty" doc:"names of headers, or paths in them such as customer.id, with the texts of their values. The text of the number 1 is the same as that of the string \"1\""`
	Payload    map[string]string `json:"payload,omitempty" doc:"paths in a JSON payload, with the texts of their values: {\"order.id\":\"4711\"} finds {\"order\":{\"id\":4711}}. An element of an array has the path of the array"`
	Since      *time.Time        `json:"since,omitempty" doc:"only messages that came to their channel at this time or later; without since and from, the search covers all history, including the broker's archive"`
	Until      *time.Time        `json:"until,omitempty" doc:"only messages that came before this time"`
	From       domain.Position   `json:"from,omitempty" doc:"first position of the log to search"`
	To         domain.Position   `json:"to,omitempty" doc:"last position of the log to search"`
	BeforeID   domain.MessageID  `json:"beforeId,omitempty" doc:"beforeId of the response before: leaves out the messages of the event at the position to that it had"`
	Limit      int               `json:"limit,omitempty" minimum:"1" maximum:"1000" doc:"maximum number of messages; default 100"`
	AcrossGaps bool              `json:"acrossGaps,omitempty" doc:"search on where positions are missing from the log, instead of events_gone; implied without since and from"`

	IndexedValue string `json:"indexedValue,omitempty" maxLength:"255" doc:"a whole value that an index finds: a routingKey or dedupId or, in the archive, the value of any header. Send it before a search by text, to show exact matches at once. It cannot be combined with another condition on the content"`

	Full        bool   `json:"full,omitempty" doc:"return whole payloads instead of excerpts, and each message's history. At 16 MiB, the search ends as at its limit"`
	Ended       string `json:"ended,omitempty" enum:"acked,dead,discarded,expired,purged,redriven" doc:"only messages that have ended in this state. since and until then refer to their end"`
	DeadLetters bool   `json:"deadLetters,omitempty" doc:"with ended: only messages that were dead letters then"`
	All         bool   `json:"all,omitempty" doc:"select all messages of the channels and the period. It needs channels, and cannot be combined with a condition on the messages. A request with neither is refused"`
}

// Advance changes the request so that it continues after its response. It returns false if the search has ended.
func (r *FindRequest) Advance(f Found) bool {
	r.To = f.Searched - 1
	r.BeforeID = f.BeforeID
	return f.Searched > f.From
}

// Found has the messages that a FindRequest has found.
type Found struct {
	Messages []StoredMessage  `json:"messages" nullable:"false" doc:"the newest first, with excerpts instead of payloads unless the request says full"`
	Since    *time.Time       `json:"since,omitempty" doc:"beginning of the search, if it is a time"`
	From     domain.Position  `json:"from" doc:"first position of the log to search; 0 if the request has no start, and the search has not reached the archive"`
	To       domain.Position  `json:"to" doc:"last position of the log to search"`
	Searched domain.Position  `json:"searched" doc:"the log is searched from the position to down to this one"`
	Reached  *time.Time       `json:"reached,omitempty" doc:"only in the lines of a search that still runs: roughly the time that it has gone back to"`
	BeforeID domain.MessageID `json:"beforeId,omitempty" doc:"present if the limit was reached within a batch of copies. To search on, send it along with to = searched - 1"`
	Complete bool             `json:"complete" doc:"true: the whole range is searched; false: the search has reached its limit, still runs, or could not read the archive"`

	Scan *FindScan `json:"scan,omitempty" doc:"only in one early line of a long search by text or payload: how much it has yet to read, unless it reaches its limit"`

	Missing [][2]domain.Position `json:"missing,omitempty" nullable:"false" doc:"first and last positions of the gaps of the log in the range. Their messages are lost, and cannot be found"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// FindScan says how much a search reads that no index narrows.
type FindScan struct {
	Events       int64 `json:"events" doc:"an estimate"`
	ArchiveBytes int64 `json:"archiveBytes,omitempty" doc:"size of the archive's files among them; absent for a user who may not read all channels"`
}
