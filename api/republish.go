package api

import (
	"bytes"
	"encoding/json"
	"time"

	"leat/eventstore/domain"
)

// RepublishRequest republishes a range of a channel's past messages. A missing field does not narrow the range.
type RepublishRequest struct {
	Source     string          `json:"source" doc:"channel that held the messages; it may be deleted"`
	Target     string          `json:"target" doc:"channel that gets the new messages; it may be the source"`
	From       domain.Position `json:"from,omitempty" doc:"first position of the log"`
	To         domain.Position `json:"to,omitempty" doc:"last position of the log; at most the present end of the log"`
	FromOffset *domain.Offset  `json:"fromOffset,omitempty" doc:"streams: first offset, even if the stream no longer keeps it"`
	ToOffset   *domain.Offset  `json:"toOffset,omitempty" doc:"streams: last offset"`
	Since      *time.Time      `json:"since,omitempty" doc:"messages that the channel got at this time or later"`
	Until      *time.Time      `json:"until,omitempty" doc:"messages that the channel got before this time"`
	Key        *string         `json:"key,omitempty" maxLength:"255" doc:"pattern of routing keys: words with dots between them, where * is one word and # is any number of words"`
	Rate       int             `json:"rate,omitempty" minimum:"0" maximum:"1000000" doc:"messages per second; default 0: no limit"`
	DryRun     bool            `json:"dryRun,omitempty" doc:"whether to count the messages only, and publish nothing"`
	Wait       Duration        `json:"wait,omitempty" doc:"how long to wait for open transactions that have published, at most 1h; default 5s. After that the response is busy, and names the session. Also how long a recall waits for room in a queue that evicts; default 30s. After that the response is queue_full"`

	AckedBy *string             `json:"ackedBy,omitempty" maxLength:"255" doc:"queues: only messages that this user or client has acked, where * is any text. Positions and times are then those of the acks, and so is the order"`
	IDs     *[]domain.MessageID `json:"ids,omitempty" maxItems:"50000" doc:"only these messages of the source; an empty list selects none"`
	Limit   int                 `json:"limit,omitempty" minimum:"0" maximum:"100000" doc:"how many messages the preview of a dry run lists; default 1000"`

	Newer string `json:"newer,omitempty" enum:"include,skip" doc:"for a recall of a FIFO queue into itself; required if the selected keys have newer messages, which the copies would overtake. include: run those again too, in order. skip: run only the selection"`

	// These are true by default for a recall of a queue into itself, so the client takes false to mean that they are not set.
	Again        bool `json:"again,omitempty" doc:"whether to mark the copies with the header leat-recall, so that inboxes process them once more. Default: true for a recall of a queue into itself, unless no consumer has acked or discarded any of the ids, as after a purge"`
	SkipRecalled bool `json:"skipRecalled,omitempty" doc:"whether to leave out the messages that an earlier recall with again has run again in the target. The default is that of again"`
	SkipLinks    bool `json:"skipLinks,omitempty" doc:"whether to keep the copies in the target, so that they follow none of its links. Default: true for a recall of a queue into itself, also after a purge"`

	// Unmarked lets inboxes skip the copies of a recall. The client sends it as "again": false.
	Unmarked bool `json:"-"`
	// RepeatRecalled also copies what an earlier recall has run. The client sends it as "skipRecalled": false.
	RepeatRecalled bool `json:"-"`
	// FollowLinks lets the copies of a recall follow the queue's links. The client sends it as "skipLinks": false.
	FollowLinks bool `json:"-"`
}

// RecallHeader marks the copies of a republish with Again. Its value is the id of that republish. The broker removes the
// header from messages that clients publish.
const RecallHeader = "leat-recall"

// RecallOf returns the value of RecallHeader in a message's headers, or "" if the message is not a recalled copy.
func RecallOf(headers json.RawMessage) (mark string) {
	var all map[string]json.RawMessage
	if bytes.Contains(headers, []byte(RecallHeader)) && json.Unmarshal(headers, &all) == nil {
		_ = json.Unmarshal(all[RecallHeader], &mark) // anything but a string is no mark
	}
	return mark
}

// Republish describes a republish: its range of past messages, and its progress.
type Republish struct {
	ID         domain.Position `json:"id,omitempty" doc:"id of the republish; absent for a dry run"`
	Source     string          `json:"source"`
	Target     string          `json:"target"`
	From       domain.Position `json:"from" doc:"first position of the log in the range"`
	To         domain.Position `json:"to" doc:"last position of the log in the range"`
	Rate       int             `json:"rate" doc:"messages per second; 0: no limit"`
	Messages   int64           `json:"messages" doc:"messages that were republished; for a dry run, messages that would be"`
	Bytes      int64           `json:"bytes" doc:"bytes of their payloads"`
	Copies     int64           `json:"copies" doc:"new messages in all channels; links may lead to several channels"`
	Dead       int64           `json:"dead" doc:"copies that became dead letters, because the circuit of their routing key is not closed"`
	Unroutable int64           `json:"unroutable" doc:"messages that were left out, because no link takes them"`
	Gone       int64           `json:"gone" doc:"messages that were left out, because their payload has left the log"`
	Done       float64         `json:"done" doc:"share of the range that is done, from 0 to 1"`
	Finished   bool            `json:"finished" doc:"false: the republish still runs, or can be resumed"`
	Stalled    bool            `json:"stalled,omitempty" doc:"it has made no progress for 5 seconds: it has stopped, or waits for room or for a lock"`
	StartedAt  time.Time       `json:"startedAt"`
	ChangedAt  time.Time       `json:"changedAt" doc:"when the republish last made progress"`

	AckedBy   string         `json:"ackedBy,omitempty"`
	Again     bool           `json:"again,omitempty"`
	SkipLinks bool           `json:"skipLinks,omitempty" doc:"the copies stay in the target and follow none of its links, as in a recall, or because the user may not publish to it"`
	Preview   *RecallPreview `json:"preview,omitempty" doc:"only at the end of a dry run with ackedBy, ids, again or skipRecalled"`

	SkipRecalled bool       `json:"skipRecalled,omitempty"`
	Waiting      int64      `json:"waiting,omitempty" doc:"messages that a recall left out, because they or a copy of them are ready, delayed or in flight in the target, or another recall has queued them meanwhile"`
	Superseded   int64      `json:"superseded,omitempty" doc:"messages that a recall left out, because it also selects a later run of them"`
	Recalled     int64      `json:"recalled,omitempty" doc:"other messages that an earlier recall has run again. With skipRecalled they were left out; otherwise they are among messages"`
	GoneUntil    *time.Time `json:"goneUntil,omitempty" doc:"the log lacks a part of the range before this time, because of retention or a gap. Its messages are neither republished nor counted"`

	Newer         string `json:"newer,omitempty" enum:"include,skip"`
	NewerMessages int64  `json:"newerMessages,omitempty" doc:"in a recall of a FIFO queue into itself: other messages, acked or still to be processed, that follow a selected one of their key. With newer: include they are among messages; otherwise the copies overtake them"`

	Warning string `json:"warning,omitempty" doc:"present if a point's parked messages return to their stream; only in the response that starts the republish, and in a dry run"`
}

// RecallPreview shows which messages a recall would republish, and what they have caused.
type RecallPreview struct {
	Messages     []RecalledMessage   `json:"messages" nullable:"false" doc:"the first messages, up to limit"`
	Destinations []RecallDestination `json:"destinations" nullable:"false" doc:"the channels that would get copies"`
	Effects      []ChannelEffects    `json:"effects" nullable:"false" doc:"the direct effects of all selected messages, by the channel to which they were published"`
	Behind       string              `json:"behind,omitempty" enum:"transaction,projection" doc:"why the newest effects are not counted: a transaction that has published is open, or the projection causes is far behind"`
}

// RecalledMessage is a message that a recall would republish.
type RecalledMessage struct {
	MessageID  domain.MessageID `json:"messageId"`
	RoutingKey string           `json:"routingKey"`
	AckedBy    string           `json:"ackedBy,omitempty" doc:"only if the request has ackedBy"`
	AckedAt    *time.Time       `json:"ackedAt,omitempty" doc:"only if the request has ackedBy"`
	Recalled   bool             `json:"recalled,omitempty" doc:"an earlier recall has run it again"`
	Newer      bool             `json:"newer,omitempty" doc:"it is copied because it follows a selected message of its key"`
}

// RecallDestination is a channel that a recall would copy messages into.
type RecallDestination struct {
	Channel string `json:"channel,omitempty" doc:"absent for the sum of the channels that the user may not see, which has only copies"`
	Copies  int64  `json:"copies"`
	Waiting int64  `json:"waiting,omitempty" doc:"copies along links that are left out, because the message still waits in this queue"`
	Full    string `json:"full,omitempty" enum:"wait,reject" doc:"absent if the channel has room for all copies now. wait: the queue evicts when it is full, so the recall goes on only as consumers make room. reject: the copies take the queue over its limit, so it rejects publishes until consumers have made room"`
}

// ChannelEffects counts the messages of one channel that name a selected message as their cause.
type ChannelEffects struct {
	Channel  string `json:"channel,omitempty" doc:"absent for the sum of the channels that the user may not read"`
	Messages int64  `json:"messages" doc:"an effect that names several selected messages counts for each of them"`
}

// RepublishPage is a page of republishes.
type RepublishPage struct {
	Republishes []Republish `json:"republishes" nullable:"false"`
	NextCursor  string      `json:"nextCursor,omitempty" doc:"absent on the last page"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}
