package check

import "time"

// MaxMessageIDs is how many ids a recovery, purge or erasure may have.
const MaxMessageIDs = 1000

// Limits on the size of requests and on the values of their fields.
const (
	APIPayload      = 1 << 20  // bytes of one payload that comes through the API
	MaxHeaders      = 32 << 10 // bytes of one message's headers
	MaxRequestBytes = 16 << 20 // bytes of all messages of a request
	MaxMessages     = 10_000   // messages of a request
	MaxDurable      = 100_000  // messages of a request of Durable Streams
	MaxReceipts     = 10_000   // receipts of a request
	MaxFork         = 100_000  // messages that a stream fork may copy; other declarations wait during the copy
	MaxPoll         = 1000     // messages of one poll
	MaxPrefetch     = 65_535
	MaxPollWait     = time.Minute
	MaxPollKeys     = 100 // routing keys of a poll's filter
	MinLease        = 100 * time.Millisecond
	MaxLease        = 24 * time.Hour

	MaxKey      = 255  // bytes of a routing key
	MaxLabel    = 255  // bytes of an actor, consumer, dedup id, error class, content type
	MaxReason   = 1024 // bytes of a reason, including a consumer's reason for a dead letter
	MaxPriority = 9    // highest priority that every standard queue accepts

	AMQPPriority = 255                       // highest priority of a message that comes over AMQP or goes to an exchange
	AMQPHeaders  = 1 << 20                   // bytes of an AMQP message's headers; fits a full frame stored as both JSON and base64
	MaxAhead     = 10 * 365 * 24 * time.Hour // how far ahead a message may be due
	MaxBehind    = 24 * time.Hour            // how old a deliverAt may be
	MaxFaults    = 100                       // bad items that one error lists
	MaxRate      = 1_000_000                 // messages per second, of a republish or a policy
)
