package commands

import (
	"context"

	"leat/commands/internal/deliver"
)

// PollRequest asks for messages of a Queue.
type PollRequest = deliver.PollRequest

// Delivery is a message under a lease, with the Receipt that settles it.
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
type ConsumeRequest = deliver.ConsumeRequest

// Consumer gets messages from its method Next, and settles them.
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
type Revocation = deliver.Revocation

// RelieveRequest names a Consumer of a Queue.
type RelieveRequest = deliver.RelieveRequest

// RelieveResult counts the Connections of the consumer, and the messages that were Released.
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
