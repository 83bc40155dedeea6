package commands

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/publish"
)

// JSON is the default content type.
const JSON = publish.JSON

// PublishRequest has the Messages for one Channel.
//
// Fields:
//
//	Channel  string
//	Actor    string // name of the publisher, for the log; "" when not known
//	Messages []Message
//	// Partial stores the valid messages, and reports the others one by one. Without it, one
//	// refused message refuses the whole request.
//	Partial bool
//	// MaxPayload is the greatest size of a payload in bytes. 0 is 1 MiB.
//	MaxPayload int
//	// ExpectedVersions has versions that routing keys of a versioned stream must have before the request.
//	// A request without Messages only checks them.
//	ExpectedVersions map[string]int64
//	// AMQP applies RabbitMQ's rules: priorities go up to 255, headers may fill a frame, and a channel ignores a priority or
//	// TTL that it cannot have. With Partial, a full queue refuses only its own copy: the outcome has both Err and RoutedTo.
//	AMQP bool
//	// Impatient uses a very short lock wait, so that one locked key does not delay the response for the other messages.
//	Impatient bool
//	// AllowCause gets the channel of each message that is named in CausedBy, or "" if the log does not have the message.
//	// Its error refuses the whole request; with AMQP, it only omits that cause. nil allows all causes.
//	AllowCause func(channel string) error
//	// CauseLog is the log that the causes belong to, unless a message has the header leat-log. Default: this log.
//	CauseLog eventstore.LogID
type PublishRequest = publish.PublishRequest

// Message is a Payload with its RoutingKey, Headers and options. These rules apply to its causes (CausedBy):
//
//   - Leat sorts the IDs of causes and removes repeats. Copies, redrives, republished messages and corrections carry the causes of the
//     original.
//   - An ID that the log has not reached yet is refused, so a cause is always older than its effect. Leat does not look up
//     the others, because retention may have dropped the message. An ID without a message appears in no flow.
//   - A user with limited permissions needs the right read or consume on the channel of each cause. Leat does look those up,
//     and refuses the whole request if a cause is foreign or no longer in the log. Over AMQP, it stores the message without
//     those causes instead.
//   - Causes do not count in deduplication. A duplicate may name others, and those of the first message stay.
//
// Fields:
//
//	RoutingKey  string          // 0 to 255 bytes: the key of FIFO order, links and filters
//	Payload     []byte          // any bytes; delivered as they were published
//	ContentType string          // default JSON
//	Headers     json.RawMessage // a JSON object; keeps names and values, but not their order and number format
//	Priority    int             // 0 to 9 or the queue's maxPriority, higher first; 0 in a FIFO queue and in a stream
//	Delay       time.Duration   // deliver the message after this time; not in a stream
//	DeliverAt   time.Time       // deliver the message from then on; at most 24 h ago; not in a stream
//	TTL         time.Duration   // do not deliver the message after this time; 0: no limit; not in a stream
//	ExpiresAt   time.Time       // do not deliver the message from then on; not in a stream
//	DedupID     string          // a message with the same id, within the channel's window, is a duplicate
//	// ExpectedVersion is the version that the routing key must have in a versioned stream: 0 if it is new. nil: any.
//	ExpectedVersion *int64
//	// ExpectedBasis is the basis of the load that returned ExpectedVersion. With it, the request is also a version
//	// conflict if an erasure or a restore has changed the key's history since, or if it was another stream's or log's.
//	ExpectedBasis string
//	// CausedBy holds the IDs of up to 100 earlier messages that caused this one. Deduplication ignores it when
//	// comparing messages.
//	CausedBy []eventstore.MessageID
type Message = publish.Message

// PublishResult has Messages, a [Published] for each message of the request, and the Position of the log at or
// below which their events are.
//
// Fields:
//
//	Messages []Published
//	Position eventstore.Position // upper bound on the positions of the request's events
type PublishResult = publish.PublishResult

// Published is the outcome of one message, such as its MessageID.
//
// Fields:
//
//	MessageID       eventstore.MessageID // for a duplicate, the ID of the original message
//	OriginMessageID eventstore.MessageID
//	// Offset is the message's place in a stream. A duplicate has the offset of the first
//	// message. It is nil in other channels, and if the first message has left the log.
//	Offset         *eventstore.Offset
//	Duplicate      bool              // the dedupId was used before, for a message with the same content
//	DeadLettered   bool              // the message went to the dead letters at once, because the circuit of its key is not closed
//	RoutedTo       []string          // channels that got a copy through links
//	DeadLetteredIn []string          // channels in RoutedTo where the copy went to the dead letters at once
//	Err            *eventstore.Error // why the message was not stored; only in a partial request
//	Version        int64             // the message's version in a versioned stream; otherwise 0
//	PublishedAt    time.Time         // set for the new messages of a request whose first message has an ExpectedBasis
//	Warning        string            // set if the message expires before it is due
type Published = publish.Published

// Publish stores messages in a channel, copies them along its links, and returns after the commit. Concurrent
// publishes share transactions.
//
// A request has 1 to 10,000 messages and at most 16 MiB. A payload has at most req.MaxPayload bytes, by default
// 1 MiB, and its default content type is JSON. One refused message refuses the whole request. With req.Partial,
// the other messages are stored, and [Published] has the error. A request with ExpectedVersions may have no messages.
//
// Errors:
//   - channel_not_found
//   - batch_empty, batch_too_large, payload_too_large, headers_too_large, key_too_long, invalid_field
//   - invalid_field: also if CausedBy has an id that no earlier message can have
//   - producer_refused, rate_exceeded, queue_full: the policy of a channel refuses the messages
//   - dedup_conflict: the DedupID was used for other content
//   - version_conflict: a key of a versioned stream is not at the expected version
//   - busy: another transaction has held a FIFO key, a stream or a DedupID for Config.PublishWait
//   - database_unavailable: if the error is Uncertain, the messages may have been stored. With a DedupID it is
//     safe to publish them again.
//
// When the context has ended, a batch may still store the messages. It has copies, so the caller may reuse their slices.
// While the batch runs, Publish may ignore the end of a context that has no deadline.
func (b Broker) Publish(ctx context.Context, req PublishRequest) (PublishResult, error) {
	return b.publisher.Publish(ctx, req)
}

// PublishTx is [Broker.Publish] in the caller's transaction. It waits for other transactions that hold the same FIFO
// keys, streams or DedupIDs. Then it holds them itself, so that nobody else can publish to them until the transaction
// ends. Brokers learn of the messages at the commit.
func (b Broker) PublishTx(ctx context.Context, tx pgx.Tx, req PublishRequest) (PublishResult, error) {
	return b.publisher.PublishTx(ctx, tx, req)
}

// DurableSpec describes a stream of the Durable Streams protocol.
//
// Fields:
//
//	Name        string
//	Stream      eventstore.DurableStream
//	DeleteAfter *time.Duration
//	Messages    []Message // the initial messages; in a fork, they follow those copied from the source
//	MaxPayload  int       // maximum payload size in bytes; 0 means 1 MiB
//	Closed      bool      // the stream takes no more messages
//	// To fork a stream, set Source: the new stream starts with its messages between the offsets First and End.
//	Source     eventstore.ChannelID
//	First, End eventstore.Offset
type DurableSpec = publish.DurableSpec

// DurableAppend appends to a Durable Stream, or closes it.
//
// Fields:
//
//	Stream     string
//	Actor      string
//	Messages   []Message // none: the request only closes the stream
//	MaxPayload int       // maximum payload size in bytes; 0 means 1 MiB
//	Close      bool      // the stream takes no more messages after these
//	// Producer identifies an idempotent producer, which numbers its requests from 0 in each epoch, so that retries are
//	// deduplicated. If it is empty, requests are not numbered.
//	Producer string
//	Epoch    int64
//	Seq      int64
//	// StreamSeq must be greater than the previous one of the stream, whichever client sent that. "" means none.
//	StreamSeq string
type DurableAppend = publish.DurableAppend

// DurableState is the state of a stream after a DurableAppend.
//
// Fields:
//
//	Channel   eventstore.ChannelID
//	End       eventstore.Offset // offset of the next message
//	Closed    bool
//	Epoch     int64 // the producer's epoch
//	Seq       int64 // sequence number of the producer's last accepted request; -1 if none
//	Duplicate bool  // the request had been accepted before
type DurableState = publish.DurableState

// DeclareDurable makes a stream with its first messages, or finds a channel of this name. It does not compare the
// settings of a stream that it finds. A fork of more than 100,000 messages fails with batch_too_large, and one of
// messages that have left the log with events_gone.
func (b Broker) DeclareDurable(ctx context.Context, actor string, spec DurableSpec) (created bool, err error) {
	return b.publisher.DeclareDurable(ctx, actor, spec)
}

// AppendDurable appends up to 100,000 messages, and records the request's sequence numbers in the same transaction. It waits for
// other transactions and fails as [Broker.Publish] does. It can also fail with stream_closed, sequence_conflict, or
// producer_refused for an old epoch; the returned state then has the details.
func (b Broker) AppendDurable(ctx context.Context, a DurableAppend) (DurableState, error) {
	return b.publisher.AppendDurable(ctx, a)
}
