// Package client publishes and consumes Leat's messages from Go. A worker is a function:
//
//	type Mail struct{ To string }
//
//	func send(ctx context.Context, d api.Delivery, mail Mail) error {
//		fmt.Println("sent to", mail.To)
//		return nil // acks the message; after an error, the queue retries it
//	}
//
//	func run(ctx context.Context) error {
//		leat, err := client.New("http://127.0.0.1:8080", client.Options{Client: "mailer"})
//		if err != nil {
//			return err
//		}
//		defer leat.Close()
//		if _, err := leat.DeclareChannel(ctx, "mails", api.ChannelSpec{}); err != nil {
//			return err
//		}
//		if _, err := leat.PublishValue(ctx, "mails", "ann", Mail{To: "ann@example.com"}); err != nil {
//			return err
//		}
//		return leat.Consume(ctx, "mails", client.ConsumeConfig{}, client.Typed(send))
//	}
//
// Consume extends leases and reconnects by itself. When ctx ends, it lets the running handlers finish, and returns.
//
// # Everyday calls
//
// Goroutines can share a [Client]. It has a method for each route of the HTTP API, but most programs need only these:
//
//   - Create a queue or a stream: [Client.DeclareChannel].
//   - Publish a struct: [Client.PublishValue].
//   - Publish with a delay or a dedup ID: [NewMessage], then [Client.Publish].
//   - Publish many messages: [Client.PublishBatch], or [NewPublisher] for many goroutines.
//   - Publish in your database transaction: Publish in package pgtx.
//   - Work on a queue: [Client.Consume] with [Typed], or [Client.ConsumeBatches].
//   - Decide about a failed message: return [RetryAfter], [Snooze] or [DeadLetter].
//   - Bring dead letters back: [Client.DeadLetters] and [Client.Recover], or [Client.CloseCircuit] in a FIFO queue.
//   - Read a stream, resume it, or share it in a group: [Client.Subscribe] with [Typed].
//   - Change your tables exactly once: package projection for a stream, and package inbox for a queue.
//   - Store events with an expected version: [Client.Load] and [Client.Append], or [Client.Update] for both.
//   - Find out what happened: [Client.History] for a message, and [Client.StreamEvents] for the log.
//   - Test your handlers: package leattest.
//
// The packages named here are below this one. The runnable examples begin in example_test.go, and
// docs/guides/clients.md lists them by task. docs/reference/client-contract.md says what the client promises about
// handlers, order and payloads.
//
// # Errors and retries
//
// A refusal by the server is an *api.Problem. Those with status 503 are temporary, and Problem.Uncertain says whether
// the server may have executed the request. A response from a proxy, such as a redirect that would turn a write into
// a GET, is a Problem without a Code. Any other error means that the request or the response was lost.
// Package eventstore/domain has the codes:
//
//	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == domain.DedupConflict {
//		…
//	}
//
// The method of a route does not repeat a request that the server may have executed, because only the caller knows
// whether this is safe. These retry:
//
//   - Publish and PublishBatch, after queue_full and rate_exceeded, if the context has a deadline that leaves time.
//   - A Publisher, within RetryFor, and PublishValue, for a minute. A generated dedup ID makes that safe.
//   - Append and Update, for a minute after a lost response.
//   - A read, once, if its connection breaks before the response begins.
//   - Subscribe, Consume and CopyEvents, which reconnect.
package client
