// Package commands carries out what callers ask for. Start at [Broker]:
//
//	b := commands.New(commands.Config{Pool: pool})
//	go b.Run(ctx)
//	_, _, err := b.DeclareChannel(ctx, "shop", commands.ChannelSpec{Name: "orders"})
//	_, err = b.Publish(ctx, commands.PublishRequest{Channel: "orders", Messages: []commands.Message{{Payload: order}}})
//	got, err := b.Poll(ctx, commands.PollRequest{Queue: "orders", Max: 1, Wait: time.Second})
//	_, err = b.Ack(ctx, commands.SettleRequest{Queue: "orders", Receipts: []string{got[0].Receipt.String()}})
//
// The package's SQL functions check a command and append its events. In the same transaction they call functions of
// package projections, which change the state of the queues. In front of them the Broker validates requests, merges
// them into batches, and lets polls wait for messages.
//
// docs/guides/concepts.md has the guarantees, and docs/internals/architecture.md follows a message through the code.
//
// # Errors
//
// A refused command returns an *[eventstore.Error], whose Code is listed in docs/reference/errors.md. The methods name
// the codes that are their own. Besides, commands fail with invalid_field, database_unavailable or disk_full, and with
// shutting_down once [Broker.Run] stops. Those that need the queue views fail with views_rebuilding while the views are
// lost; a publish then only appends to the log.
//
// # Guarantees beyond the manual
//
//   - A claim reads at most 16 MiB of large payloads, but at least one message for each poll. It releases the
//     other messages (TestPollsOfLargeMessages).
//   - A Consumer has no more outstanding deliveries than its prefetch, and goes on when leases end (TestFS5Prefetch,
//     TestF02ConsumerDoesNotStarve).
//   - Payloads from SQL are stored as the driver sent them, or refused (TestPayloadsFromSQL).
//   - A broker that stops does not wait for callers that have left (TestStopAfterCallersLeft).
//
// # How it works
//
//	publish ─▶ validation ─▶ coalescer ─▶ one SQL call, one commit ─▶ responses
//	ack ─────▶ validation ─┐
//	                       ├▶ coalescer ─▶ a round: acks and claims in one commit
//	poll ────▶ dispatcher ─┘
//
// Batches: requests that arrive while a batch runs form the next batch. A lone caller never waits. Callers that were
// answered together get a moment to come back together (gatherer.go). If one request makes a batch fail, the broker
// repeats the batch request by request. A request that has to wait for a lock then gets a transaction of its own.
//
// Polls: the dispatcher of a queue claims messages for all polls that wait there. A poll that finds no message waits
// for a wake-up by eventstore.Notifier. The fallback check finds messages that came without one: each second it asks in
// one statement for all queues with waiting polls (TestOneLookForAllQueues). If a claim finds fewer messages than the
// polls want, leat_core.share divides them evenly. Under load each poll gets several messages in turn, because a
// delivery costs more than a message (flow.go). A Consumer waits like a poll whenever it has room.
//
// Direct delivery (reservation.go): the database refuses it whenever a claim could have another result
// (TestDirectDeliveryEqualsAClaim, TestDirectDeliveryOvertakesNothing).
//
// Streams: a stream is like a FIFO queue with a single key, whose append lock also orders the version checks of a
// versioned stream. A broker sends the publishes of a stream in one batch at a time, and waits in line for those of
// other brokers (leat_core.hold_keys). The same holds for a queue with a limit, whose size is in leat.queue_sizes.
//
// Uses: leat.queue_uses has the number of consumers that each broker has for a queue. A broker writes it when consumers
// come and go, and compares it each second. A consumer registers durably. Polls and declarations are noted only for
// queues with delete_after, and rarely. unused.sql decides whether a channel is in use. With the same look, a broker
// finds the orders of [Broker.Relieve] for its consumers.
//
// Dead letters are recovered, redriven and removed in pages, with each FIFO key in one transaction. A page skips dead
// letters that another transaction holds, and the command tries them again.
//
// Circuits: an opening moves all waiting messages of the key to the dead letters in one statement, and holds the key's
// row in leat.lanes. A publish reads the circuit after it has taken the append lock of the key. The opening only tries
// to take that lock, so an open publish never delays a nack. The messages of such a publish arrive late
// ("late_arrivals"): they are never delivered, and the Sweeper moves them to the dead letters. The Sweeper also
// names the probe after the cool-down, which a claim then recovers, and recovers the rest if the probe is acked.
//
// # Reading order
//
// broker.go, then publish.go, deliver.go and settle.go, which document the commands that internal/publish and
// internal/deliver implement, and catalog.go and configure.go, likewise. Every other subject is a file here, beside its
// SQL: recover.go and recover.sql, republish.go and republish.sql, and so on. surface.sql and surface_publish.sql begin
// the public SQL functions. All subjects share internal/core, which has the environment and the channel cache.
package commands
