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
// This package is not part of Leat's public API, and may change in any release.
//
// # Errors
//
// A refused command returns a *[domain.Error], whose Code is listed in docs/reference/errors.md. The methods name
// the codes that are their own. Besides, commands fail with invalid_field, database_unavailable or disk_full, and with
// shutting_down once [Broker.Run] stops. Those that need the queue views fail with views_rebuilding while the views are
// lost; a publish then only appends to the log.
//
// # Guarantees beyond the manual
//
//   - A claim reads only a bounded amount of large payloads, but at least one message for each poll. It releases the
//     other messages (TestPollsOfLargeMessages_Long).
//   - A Consumer has no more outstanding deliveries than its prefetch, and resumes when leases expire (TestPrefetchIsNeverExceeded,
//     TestConsumerDoesNotStarve).
//   - Payloads from SQL are stored as the driver sent them, or refused (TestPayloadsFromSQL).
//   - A broker that stops does not wait for callers that have left (TestStopAfterCallersLeft).
//
// # How it works
//
//	publish ─▶ validation ─▶ coalescer ─▶ one SQL call, one commit ─▶ responses
//	ack, nack ▶ validation ┐
//	                       ├▶ coalescer ─▶ a round: settlements and claims in one commit
//	poll ────▶ dispatcher ─┘
//	transact ▶ validation ─▶ coalescer ─▶ a group: acks, points and publishes in one commit
//
// Requests that arrive while a batch runs form the next batch, so a lone caller never waits. If one request makes a batch
// fail, the broker repeats the batch request by request. A request that has to wait for a lock then gets a transaction of
// its own. The packages internal/publish and internal/deliver describe the two paths.
//
// Dead letters are recovered, redriven and removed in pages, with each FIFO key in one transaction. A page skips dead
// letters that another transaction holds, and the command tries them again.
//
// Circuits: an opening moves all waiting messages of the key to the dead letters in one statement, and holds the key's
// row in leat.lanes. A publish reads the circuit after it has taken the append lock of the key. The opening only tries
// to take that lock, so an open publish never delays a nack. The messages of such a publish arrive late
// ("late_arrivals"): they are never delivered, and the Sweeper moves them to the dead letters. The Sweeper also names
// the probe after the cool-down, which a claim then recovers, and recovers the rest if the probe is acked.
//
// # Timeouts
//
//   - A delivery that times out while it waits for a synchronous standby counts as an attempt, and its messages are
//     retried when their lease ends.
//   - No lease is extended beyond a queue's processing timeout, so leaseUntil can be earlier than you asked for.
//   - In a FIFO queue, prefetched messages of the same key are released with one that times out, so that they do not overtake it.
//   - A new timeout reaches messages in flight with their next extension. A message that is overdue by then keeps the rest
//     of its lease, but no more than one timeout. So does a message whose delivery took longer than the timeout to commit.
//   - A WebSocket keeps its lease duration while it is connected. If a queue's lease is shortened, Leat's clients reconnect
//     within 15 s.
//   - A channel with deleteAfter may be deleted a quarter of that time and a few seconds late. An outage does not count as
//     idle time. After a database restart, a rebuild or a stalled broker, clients get the full deleteAfter, up to a minute,
//     to come back. After a database crash, or if all brokers were down, the timer starts again.
package commands
