package commands

import "context"

// Poll leases up to req.Max messages, in the order of the queue, and returns as soon as there is one. Settle each of
// them with [Broker.Ack], [Broker.Nack] or [Broker.Release] before its lease ends.
//
// Max is from 1 to 1,000, and has no default. Wait is at most a minute; Poll makes one attempt even if it is 0. When
// the wait is over, Poll returns no messages and no error. Lease is from 100 ms to 24 h, and defaults to the queue's.
// If payloads are large, Poll returns fewer messages than Max, but at least one. If the context ends, it releases the
// messages that were claimed for the caller.
//
// From a FIFO queue, Poll may return several messages of a key, unless req.OnePerKey is set. If one of them fails, release
// the later ones.
//
// The errors are channel_not_found, and invalid_field for a value out of range. While the views are rebuilt or the
// database is unavailable, Poll retries until the wait is over, and then returns views_rebuilding or database_unavailable.
func (b Broker) Poll(ctx context.Context, req PollRequest) ([]Delivery, error) {
	return b.deliverer.Poll(ctx, req)
}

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
