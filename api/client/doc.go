// Package client calls Leat's HTTP API from Go.
//
//	leat, err := client.New("http://127.0.0.1:8080", client.Options{Client: "billing"})
//	…
//	published, err := leat.Publish(ctx, "orders", api.Message{Payload: []byte(`{"order":4711}`)})
//	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == eventstore.DedupConflict {
//		…
//	}
//
// The examples run as tests against a real broker.
//
// # Guarantees
//
//   - Each method sends one request, and returns the types of package api.
//
//   - A refusal by the server is an *api.Problem. Any other error means that the request or the
//     answer was lost.
//
//   - Payloads are sent and received byte for byte (TestExactBytes).
//
//   - A Publisher sends the messages of many callers in few requests (TestPublisherGathers). It
//     repeats a message only if the server has not stored it, or if it has a dedupId
//     (TestPublisherRetries). An invalid message fails only for its own caller
//     (TestPublisherBadMessages). PublishAll stores all its messages or none (TestPublishAll).
//
//   - A subscription delivers every message in order, also after lost connections, and only
//     once while the process runs (TestF33SubscribeReconnects). It commits a message only after
//     all earlier messages were handled (TestF33CommitsContiguousPrefix). In a group, this
//     holds for each routing key, also when members join and leave (TestG7GroupOfClients).
//
//   - The Go, Python and TypeScript clients share docs/reference/client-contract.md, and one table
//     of scenarios tests it (python/tests/test_contract.py).
//
//   - CopyEvents writes complete lines of the log. With Follow, it continues after a lost
//     connection with the next event (TestCopyEvents).
//
//   - An error that ends a subscription gives the reason, and a position from which a new
//     subscription can continue (TestSubscribeEnds).
//
//   - A consumer of a queue acks the messages that its handler has processed, and extends their
//     leases before that (TestConsumeExtendsLeases). It cancels the handler's context if a
//     lease is lost (TestConsumeLeaseLost), and returns unprocessed messages to the queue
//     (TestConsumeStops). In a FIFO queue, messages with the same routing key never overtake
//     each other (TestConsumeKeepsTheOrderOfKeys).
//
// # How it works
//
// Each route has one method, in the file of its resource. The client keeps connections open and
// shares them between calls; parallel calls use separate connections.
//
// The state of a subscription is independent of its WebSocket connections:
//
//	Subscribe -> hold: connects, again after each loss -> session
//	                                             |- listen: frames -> subscription -> handlers
//	                                             '- commitWriter: acks, commits <--------'
//
// The subscription knows the handled messages, and the commitWriter of each connection reports
// them to the server. A new connection begins after the received messages, and drops messages
// that come again. Consume works in the same way, with a consumer and a settlementWriter. But
// here the server takes back all messages of a lost connection, so the client cancels the
// contexts of their handlers.
//
// # Failure handling
//
// Methods that send one request never repeat it, because only the caller knows whether this is
// safe. After a lost answer, the server may have stored the messages of a publish. A caller can
// repeat the publish if each message has a dedupId; a Publisher does this by itself. Errors
// with status 503 are temporary. Problem.Uncertain says whether the server may have executed
// the request.
//
// # What it does not do
//
// The client does not bound the size of messages that wait for a handler, only their number
// (Window and Prefetch).
//
// Reading order: client.go, then the file of any resource; publisher.go, publisher_all.go,
// publisher_keys.go, publisher_batches.go; subscribe.go, socket.go, subscription.go, subscription_session.go,
// commit_writer.go, handover.go, order.go, lanes.go, messages_frame.go; consume.go, consumer.go,
// consumer_session.go, settlement_writer.go, reports.go, nack.go.
package client
