package api

import (
	"time"

	"leat/eventstore/domain"
)

// ChannelPatch changes a channel. Missing fields keep their values.
type ChannelPatch struct {
	Policy PolicyPatch `json:"policy,omitzero"`
}

// Channel is a declared channel.
type Channel struct {
	Name       string          `json:"name"`
	Kind       string          `json:"kind" enum:"queue,stream,exchange"`
	Mode       string          `json:"mode,omitempty" enum:"standard,fifo" doc:"mode of a queue"`
	Type       string          `json:"type,omitempty" enum:"direct,fanout,topic,headers" doc:"type of an exchange"`
	Policy     *Policy         `json:"policy,omitempty" doc:"settings of the channel"`
	DeclaredAt time.Time       `json:"declaredAt"`
	Epoch      domain.Position `json:"epoch" doc:"tells this channel from an earlier one of the same name"`
	Counts     *Counts         `json:"counts,omitempty" doc:"messages of a queue by state; only in responses to GET"`
	Stream     *StreamStatus   `json:"stream,omitempty" doc:"offsets and size of a stream; only in responses to GET"`
	Rates      *Rates          `json:"rates,omitempty" doc:"only in the list of channels, with rates=true; absent if the user may not read the channel, or if the statistics are more than a minute behind"`
	Dropped    int64           `json:"dropped,omitempty" doc:"how many messages the new limit or retention removes; only in responses to PATCH"`
	Warning    string          `json:"warning,omitempty" doc:"about settings that are seldom meant together, such as versioned and retention; only in responses to PUT and PATCH"`
}

// Rates is the recent throughput of a channel, in messages per second. It is the average since the start of the previous minute.
type Rates struct {
	Incoming float64 `json:"incoming" doc:"messages per second that were published or copied to the channel, since the start of the previous minute; an exchange counts only those that were published to it directly"`
	// Outgoing is nil for an exchange or a stream, because the statistics do not count what is routed or read.
	Outgoing *float64 `json:"outgoing,omitempty" doc:"messages per second that consumers have acked in the same time; only for a queue"`
}

// StreamStatus says which messages a stream keeps.
type StreamStatus struct {
	First    domain.Offset `json:"first" doc:"first offset that the stream keeps"`
	End      domain.Offset `json:"end" doc:"offset that the next message will get"`
	Messages int64         `json:"messages"`
	Bytes    int64         `json:"bytes" doc:"bytes of payloads"`
	Points   int64         `json:"points" doc:"number of replication points"`
	Closed   bool          `json:"closed,omitempty" doc:"whether the stream takes no more messages"`

	PausedPoints int64 `json:"pausedPoints,omitempty" doc:"those of points that are paused, or have stopped at a message"`

	TrimmedUntil *time.Time `json:"trimmedUntil,omitempty" doc:"retention has removed messages up to this time; absent in lists"`
}

// Counts says how many messages of a queue are in which state.
type Counts struct {
	Ready                 int64   `json:"ready"`
	Delayed               int64   `json:"delayed"`
	Retrying              int64   `json:"retrying" doc:"those of the delayed messages that have failed before, and wait for their next attempt"`
	InFlight              int64   `json:"inFlight"`
	Dead                  int64   `json:"dead"`
	OpenCircuits          int64   `json:"openCircuits" doc:"routing keys of a FIFO queue whose circuit is not closed"`
	OldestReadySeconds    Seconds `json:"oldestReadySeconds" doc:"time since the oldest ready message was published; 0 if no message is ready"`
	OldestInFlightSeconds Seconds `json:"oldestInFlightSeconds" doc:"time since the oldest delivery that is not settled; 0 if no message is in flight"`
	// Full is nil for a queue without a limit, and in point-in-time queries.
	Full *float64 `json:"full,omitempty" doc:"share of the limit that is used; 1: the queue is full"`
	// Consumers is nil in point-in-time queries.
	Consumers *int64 `json:"consumers,omitempty" doc:"consumers that are connected to any broker; polls do not count"`
}

// ChannelList lists channels. The fields after Channels are set only in paginated responses.
type ChannelList struct {
	Channels   []Channel `json:"channels" nullable:"false"`
	NextCursor string    `json:"nextCursor,omitempty" doc:"absent on the last page"`
	Total      *int64    `json:"total,omitempty" doc:"number of all channels that the parameters select"`
	Counts     *Counts   `json:"counts,omitempty" doc:"of all channels that the parameters select: the numbers of their messages together, and the greatest ages"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// ChannelDeletion says what deleting a channel would do.
type ChannelDeletion struct {
	Messages   int64            `json:"messages" doc:"messages that the channel holds, including dead letters"`
	NeedsForce bool             `json:"needsForce" doc:"true: the channel holds messages or takes dead letters, so a deletion without force is refused"`
	Effects    []DeletionEffect `json:"effects" nullable:"false"`
}

// DeletionEffect is one consequence of deleting a channel.
type DeletionEffect struct {
	Kind   string `json:"kind" enum:"messages,publishers,consumers,point,link,schedule,mirror,relay,deadLetters,parking"`
	Name   string `json:"name,omitempty" doc:"the affected object; absent if the user may not see it"`
	Detail string `json:"detail" doc:"the consequence, as a sentence"`
}
