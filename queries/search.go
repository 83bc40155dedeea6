package queries

import (
	"context"

	"leat/eventstore"
	"leat/queries/internal/search"
	"leat/queries/internal/stmt"
)

// Find searches the log for messages, from the newest to the oldest. It uses the key index for a routing key or a dedup id, and
// otherwise scans the log. After each part, it calls progress with the messages of this part. The result has all messages.
func (q *Queries) Find(ctx context.Context, f FindFilter, progress func(Found)) (Found, error) {
	found, err := search.Find(ctx, q.log, f, progress)
	return found, stmt.Wrap(err, "search the log")
}

// PastMessages visits archived messages in the order in which they entered their channel, and returns the range of
// positions read. q must have an archive. If an erasure rewrites an archive file during the read, it resumes after the
// last visited message.
func (q *Queries) PastMessages(ctx context.Context, f PastFilter, visit func(*PastMessage) error) (from, to eventstore.Position, err error) {
	return search.PastMessages(ctx, q.log, f, visit)
}

// FindFilter selects messages by their content. Messages must match all fields that are set.
//
// Fields:
//
//	Channels     []eventstore.ChannelID // channels that the messages were published or copied to; nil selects all
//	Text         string                 // words, each of which the message has in its id, channel, routing key, dedup id, headers or payload
//	RoutingKey   *string
//	DedupID      string
//	Content      Content
//	From, To     eventstore.Position  // positions of the messages' events, inclusive
//	BeforeID     eventstore.MessageID // within the event at To, select only messages with lower IDs; 0 selects all
//	Since, Until time.Time            // Since inclusive, Until exclusive; without Since, From, RoutingKey and DedupID, the search goes back a day
//	Limit        int                  // 1 to MaxLimit; 0 is DefaultLimit
//	AcrossGaps   bool                 // search on where positions are missing from the log; implied without Since and From
//	Full        bool         // return payloads and histories; large ones end the search before the limit
//	Ended       record.State // only messages that have ended so; Since and Until then refer to their end
//	DeadLetters bool         // with Ended: only messages that were dead letters then
//	All         bool         // select all messages of the channels and the period; it excludes other conditions
type FindFilter = search.FindFilter

// Content lists values that a message's headers and payload must have. Values are compared as text, so the number 1
// equals the string "1".
//
// Fields:
//
//	Headers map[string]string // required header values, by header name or nested path
//	Payload map[string]string // required payload values, by dotted JSON path such as order.id
type Content = search.Content

// Found is the result of Find so far, or a step of it.
//
// Fields:
//
//	Messages []record.Message         // with excerpts instead of payloads, the newest first
//	Since    time.Time                // the filter's Since, or its default
//	From, To eventstore.Position      // the range to search
//	Searched eventstore.Position      // all positions from this one up have been searched
//	BeforeID eventstore.MessageID     // last ID found, if the limit was reached within the event at position Searched-1
//	Complete bool                     // the whole range is searched; otherwise the limit has ended the search, or a search by key has left out the older archive
//	Missing  [][2]eventstore.Position // the gaps of the log in the range, which cannot be searched
//	Omitted  []spec.Omission          // what lies before the range, unless the filter has excluded it
type Found = search.Found

// PastFilter selects a channel's past messages, as a republish does. Unset fields match everything.
//
// Fields:
//
//	Channel              string              // if the name was reused, the most recent channel that had it
//	From, To             eventstore.Position // positions of the messages' events, both inclusive
//	FromOffset, ToOffset *eventstore.Offset  // stream offsets, both inclusive
//	Since, Until         time.Time           // Since is inclusive, Until is exclusive
//	Pattern              eventstore.Pattern  // routing key pattern
type PastFilter = search.PastFilter

// PastMessage is a message as it came into its channel. It has no payload if it is gone.
//
// Fields:
//
//	record.Message
//	Position eventstore.Position // position of the message's event
//	Gone     bool                // it was erased, or its origin is older than the archive
type PastMessage = search.PastMessage
