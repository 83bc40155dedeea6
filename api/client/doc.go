// Package client calls Leat's HTTP API from Go.
//
//	leat, err := client.New("http://127.0.0.1:8080", client.Options{Client: "billing"})
//	…
//	published, err := leat.Publish(ctx, "orders", api.Message{Payload: []byte(`{"order":4711}`)})
//	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == eventstore.DedupConflict {
//		…
//	}
//
// The examples run as tests against a real broker. docs/guides/clients.md introduces the clients, and
// docs/reference/client-contract.md says what all of them promise about handlers, order and payloads.
//
// # Errors and retries
//
// A refusal by the server is an *api.Problem. Those with status 503 are temporary, and Problem.Uncertain says whether
// the server may have executed the request. A response from a proxy, such as a redirect that would turn a write into
// a GET, is a Problem without a Code. Any other error means that the request or the response was lost.
//
// The method of a route does not repeat a request that the server may have executed, because only the caller knows
// whether this is safe. These retry:
//
//   - Publish and PublishBatch, after queue_full and rate_exceeded, if the context has a deadline that leaves time.
//   - A Publisher, within RetryFor, if the server has not stored the message or it has a dedupId (TestPublisherRetries).
//   - Append and Update, for a minute after a lost response.
//   - A read, once, if its connection breaks before the response begins.
//   - Subscribe, Consume, and CopyEvents with Follow, which reconnect.
//
// # Guarantees beyond the manual
//
//   - A Publisher sends the messages of many callers in few requests (TestPublisherGathers). An invalid message fails
//     only for its own caller (TestPublisherBadMessages). PublishAll stores all its messages or none (TestPublishAll).
//   - A subscription delivers every message in order, also after lost connections, and only
//     once while the process runs (TestSubscribeReconnects). It commits a message only after
//     all earlier messages were handled (TestCommitsContiguousPrefix). In a group, this
//     holds for each routing key, also when members join and leave (TestG7GroupOfClients).
//   - An error that ends a subscription gives the reason, and a position from which a new
//     subscription can continue (TestSubscribeEnds).
//   - A consumer of a queue acks the messages that its handler has processed, and extends their
//     leases before that (TestConsumeExtendsLeases). It cancels the handler's context if a
//     lease is lost (TestConsumeLeaseLost), and returns unprocessed messages to the queue
//     (TestConsumeStops). In a FIFO queue, messages with the same routing key never overtake
//     each other (TestConsumeKeepsTheOrderOfKeys).
//   - CopyEvents writes complete lines of the log, and continues with the next event (TestCopyEvents).
//
// # How it works
//
// Each route has one method, in the file of its resource. The client keeps connections open and
// shares them between calls; parallel calls use separate connections.
//
// The state of a subscription is independent of its WebSocket connections:
//
//	Subscribe -> keepConnected: again after each loss -> session
//	                                             |- readLoop: frames -> subscription -> handlers
//	                                             '- commitWriter: acks, commits <----------'
//
// The subscription knows the handled messages, and the commitWriter of each connection reports
// them to the server. A new connection begins after the received messages, and drops messages
// that come again. Consume works in the same way, with a consumer and a settlementWriter. But
// here the server takes back all messages of a lost connection, so the client cancels the
// contexts of their handlers. Only if the broker has announced the close, as at a restart, do running
// handlers keep their messages.
//
// Reading order: client.go, then the file of any resource; publisher.go, publisher_all.go,
// publisher_keys.go, publisher_batches.go; subscribe.go, socket.go, reconnect.go, subscription.go, subscription_session.go,
// commit_writer.go, handover.go, order.go, lanes.go, messages_frame.go; consume.go, consumer.go,
// consumer_session.go, settlement_writer.go, reports.go, nack.go.
package client
