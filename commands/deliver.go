package commands

import (
	"context"

	"leat/commands/internal/deliver"
)

// PollRequest asks for messages of a Queue.
//
// Fields:
//
//	Queue       string
//	Consumer    string        // name of the consumer, for the log and for peeking; "" when not known
//	Max         int           // how many messages at most, 1 to 1,000
//	Wait        time.Duration // how long to wait for the first message, at most a minute
//	Lease       time.Duration // how long the messages belong to the consumer; 0: the queue's lease
//	RoutingKeys []string      // take only messages with one of these keys; none: any key
type PollRequest = deliver.PollRequest

// Delivery is a message under a lease, with the Receipt that settles it.
//
// Fields:
//
//	Receipt         eventstore.Receipt
//	MessageID       eventstore.MessageID
//	OriginMessageID eventstore.MessageID
//	Channel         string
//	PublishedTo     string // the channel to which the message was published first; for a copy, this is another one
//	RoutingKey      string
//	Payload         []byte
//	ContentType     string
//	Headers         json.RawMessage
//	Priority        int
//	Attempt         int // 1 at the first delivery
//	PublishedAt     time.Time
//	LeaseUntil      time.Time
//	CausedBy        []eventstore.MessageID // IDs of the messages that caused this one; a copy inherits them from the original
//	// Redelivered says that a consumer may have seen the message. It is also true at the first attempt if the message is
//	// older than the last restore or asynchronous failover of the database, which can lose the record of a delivery.
//	Redelivered bool
//	// ProbeFailed says that the message is the probe of a circuit, and that the previous probe of its key has failed.
//	ProbeFailed bool
type Delivery = deliver.Delivery

// Poll leases up to req.Max messages, in the order of the queue, and returns as soon as there is one. Settle each of
// them with [Broker.Ack], [Broker.Nack] or [Broker.Release] before its lease ends.
//
// Max is from 1 to 1,000, and has no default. Wait is at most a minute; Poll makes one attempt even if it is 0. When
// the wait is over, Poll returns no messages and no error. Lease is from 100 ms to 24 h, and defaults to the queue's.
// If payloads are large, Poll returns fewer messages than Max, but at least one. If the context ends, it releases the
// messages that were claimed for the caller.
//
// The errors are channel_not_found, and invalid_field for a value out of range. While the views are rebuilt or the
// database is unavailable, Poll retries until the wait is over, and then returns views_rebuilding or database_unavailable.
func (b Broker) Poll(ctx context.Context, req PollRequest) ([]Delivery, error) {
	return b.deliverer.Poll(ctx, req)
}

// PollResult has the Deliveries of [Broker.AckAndPoll], and in Acked the result of its acks.
//
// Fields:
//
//	Deliveries []Delivery
//	Acked      *SettleResult // nil: there were no receipts, or the acks have failed
type PollResult = deliver.PollResult

// AckAndPoll is [Broker.Ack] followed by [Broker.Poll], usually in one transaction. In a FIFO queue, the poll can get the
// next messages of the keys that the acks free. The log names req.Consumer for both. Without receipts, it only polls.
//
// The acks never wait for a message: if none is ready, they commit before the wait begins. They get a transaction of their
// own if the poll has RoutingKeys, or if the queue cannot be searched at once.
//
// Limits and errors are those of both commands, and an invalid request has no effect. If the poll fails after the acks, the
// result has Acked in spite of the error. After any other error, send the receipts again.
func (b Broker) AckAndPoll(ctx context.Context, receipts []string, req PollRequest) (PollResult, error) {
	return b.deliverer.AckAndPoll(ctx, receipts, req)
}

// ConsumeRequest asks for the messages of a Queue as they arrive.
//
// Fields:
//
//	Queue       string
//	Consumer    string        // name of the consumer, for the log and for peeking; "" when not known
//	Client      string        // the consumer's network address, displayed next to its name
//	Prefetch    int           // how many deliveries may be outstanding, 1 to 65,535
//	Lease       time.Duration // how long a delivery belongs to the consumer; 0: the queue's lease
//	RoutingKeys []string      // only messages with one of these keys; none: any
//	Priority    int           // at one broker, waiting consumers with a higher priority get messages first; polls have 0
//	// Exclusive refuses all other consumers of the queue, at all brokers. If it has one already, the
//	// error is queue_in_use.
//	Exclusive bool
//	// Single makes this a single active consumer: it gets messages only once all earlier Single consumers of the queue,
//	// on any broker, have left.
//	Single bool
//	// Held says that the caller maintains the leases for its client, with Consumer.Hold. That method then restarts expired
//	// leases as Broker.Hold does, and AckReceipts reports them with lease_lost.
//	Held bool
type ConsumeRequest = deliver.ConsumeRequest

// Consumer gets messages from its method Next, and settles them.
//
// Methods:
//
//	// Ack is Broker.Ack for the consumer's queue. Once it returns a result, the receipts are no longer outstanding, even
//	// those that failed.
//	Ack(ctx context.Context, receipts []string) (SettleResult, error)
//
//	// AckReceipts is Ack for receipts of this consumer's deliveries.
//	AckReceipts(ctx context.Context, receipts []eventstore.Receipt) error
//
//	// Active reports whether it is this consumer's turn. That is false only for a Single consumer that waits behind another.
//	Active() bool
//
//	// Close releases the outstanding deliveries, at once and without counting an attempt. Do
//	// not begin a settlement after it. Close may be called again.
//	Close()
//
//	// Extend extends the leases of deliveries from the consumer's queue. If lease is 0, it uses the consumer's lease
//	// duration. Receipts that could not be extended free their prefetch slots.
//	Extend(ctx context.Context, receipts []string, lease time.Duration) (SettleResult, time.Time, error)
//
//	// ExtendPrefetched extends leases for a consumer that buffers messages before passing them to a handler. Time in the
//	// buffer does not count towards the processing timeout. The callback returns how long a message's handler has been
//	// running, or 0 if it has not started.
//	ExtendPrefetched(
//		ctx context.Context, receipts []string, lease time.Duration, running func(eventstore.Receipt) time.Duration,
//	) (SettleResult, time.Time, error)
//
//	// FIFO reports whether the queue keeps the order of each routing key.
//	FIFO() bool
//
//	// Free releases a delivery's slot in the prefetch window before it is settled.
//	Free(receipt eventstore.Receipt)
//
//	// Heard notes a sign of life from the client.
//	Heard()
//
//	// Hold extends the lease of each unsettled delivery that has less than half of the consumer's lease duration left.
//	// Calling it frequently keeps messages leased until the client settles them, or until the processing timeout.
//	Hold(ctx context.Context) error
//
//	// Holds reports whether a delivery still belongs to the consumer: it is not settled or taken back, and its lease has not ended.
//	Holds(receipt eventstore.Receipt) bool
//
//	// Independent reports whether a message in flight has no effect on the others of its queue, so that its ack is not urgent.
//	Independent() bool
//
//	// Lease returns how long a delivery belongs to the consumer. If the request had no lease,
//	// this is the lease that the queue had when the consumer began. It is never longer than ProcessingTimeout.
//	Lease() time.Duration
//
//	// LeaseOutdated reports whether a new consumer would get a shorter lease, because the queue's policy has changed.
//	LeaseOutdated() bool
//
//	// MaxDeliveries returns the queue's limit on delivery attempts. It reflects a policy change within about a second.
//	MaxDeliveries() int
//
//	// Nack is Broker.Nack for the consumer's queue. Once it returns a result, all its receipts free their prefetch slots,
//	// even failed ones.
//	Nack(ctx context.Context, req NackRequest) (SettleResult, error)
//
//	// NackAll is like a Nack for each request, in order, but the nacks share a commit. It returns a result and an error for each.
//	NackAll(ctx context.Context, requests []NackRequest) ([]SettleResult, []error)
//
//	// Next waits until the prefetch window has room and messages arrive. After the idle timeout, it returns no messages and
//	// no error.
//	//
//	// The errors views_rebuilding, database_unavailable and busy are temporary: Next reports each once, and the caller
//	// should call it again. After any other error, or when ctx has ended, the caller must close the consumer.
//	Next(ctx context.Context, idle time.Duration) ([]Delivery, error)
//
//	// OnRevoke sets a function that Next calls when it learns of lost deliveries. Call it before Next.
//	OnRevoke(revoked func(Revocation))
//
//	// OnSilence enables detection of unresponsive clients: whenever one of the consumer's leases expires, deliveries are
//	// suspended until Heard reports a sign of life. Next invokes the given callback at the start of each suspension. Call
//	// OnSilence before Next.
//	OnSilence(ask func())
//
//	// OnTimeoutChange sets a callback that runs in its own goroutine when ProcessingTimeout changes. Existing leases keep
//	// the old timeout until they are extended, so a caller that extends them with Hold must call Hold again after a change.
//	OnTimeoutChange(changed func())
//
//	// Outstanding returns the deliveries that the consumer has not settled.
//	Outstanding() []eventstore.Receipt
//
//	// Pause stops or resumes deliveries to the consumer. A claim that is already running may still deliver
//	// messages.
//	Pause(paused bool)
//
//	// ProcessingTimeout returns the queue's processing timeout, or 0. It reflects a policy change within about a second.
//	ProcessingTimeout() time.Duration
//
//	// Release is Broker.Release for the consumer's queue. Once it returns a result, all its receipts free their prefetch
//	// slots, even failed ones.
//	Release(ctx context.Context, receipts []string) (SettleResult, error)
//
//	// SetPrefetch changes how many deliveries may be outstanding. Call it between two calls of Next.
//	SetPrefetch(n int)
//
//	// Snooze is Broker.Snooze for the consumer's queue. Once it returns a result, all its receipts free their prefetch
//	// slots, even failed ones.
//	Snooze(ctx context.Context, receipts []string, delay time.Duration) (SettleResult, error)
//
//	// Started notes that handlers have begun these deliveries. From its first call on, even with no receipts, the other
//	// deliveries count as prefetched, which has two effects:
//	//
//	//   - While 16 MiB of them wait, the consumer gets no more.
//	//   - If their lease runs out, they are released, so that a stalled client costs them no attempt.
//	Started(receipts []eventstore.Receipt)
//
//	// Stop ends deliveries to the consumer, which can still settle the outstanding ones. Call it after Next has returned.
//	Stop()
type Consumer = deliver.Consumer

// Consume starts a consumer that has at most req.Prefetch outstanding deliveries: from 1 to 65,535, without a default.
// Close it, because [Broker.Run] waits for it. Closing releases its deliveries without counting an attempt.
//
// Lease and errors are as in [Broker.Poll]. The error is queue_in_use if the queue has an exclusive consumer, or if
// this one is Exclusive and there is another.
func (b Broker) Consume(ctx context.Context, req ConsumeRequest) (*Consumer, error) {
	return b.deliverer.Consume(ctx, req)
}

// Consumers returns how many consumers a queue has at all brokers. Polls are not consumers. Those of a broker that dies
// count for another 15 seconds.
func (b Broker) Consumers(ctx context.Context, queue string) (int, error) {
	return b.deliverer.Consumers(ctx, queue)
}

// Revocation lists Receipts that a [Consumer] has lost without settling them. TimedOut says that they have reached the
// queue's processing timeout.
//
// Fields:
//
//	Receipts []eventstore.Receipt
//	TimedOut bool // they have reached the processing timeout
type Revocation = deliver.Revocation

// RelieveRequest names a Consumer of a Queue.
//
// Fields:
//
//	Queue      string
//	Actor      string // the caller, recorded in the log
//	Consumer   string // the name shown in the consumer list
//	Address    string // only the connection from this address; "": all connections, and what the consumer has polled
//	Disconnect bool   // also end the connections
type RelieveRequest = deliver.RelieveRequest

// RelieveResult counts the Connections of the consumer, and the messages that were Released.
//
// Fields:
//
//	Connections int
//	Released    int // number of messages released
type RelieveResult = deliver.RelieveResult

// Relieve releases all messages of a consumer, at whichever brokers it is connected, without counting an attempt. The
// consumer then gets no messages for 10 seconds, unless it acks one, so that the others get them. With req.Disconnect, its
// Next returns consumer_disconnected instead. req.Queue may then also be a stream, and req.Consumer a member of its
// replication points, which ends within about a second.
//
// The errors are channel_not_found, not_found if the consumer has neither a connection nor messages, and busy if one of
// its brokers does not respond within 10 seconds.
func (b Broker) Relieve(ctx context.Context, req RelieveRequest) (RelieveResult, error) {
	return b.deliverer.Relieve(ctx, req)
}
