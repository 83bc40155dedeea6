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
// Batches: requests that arrive while a batch runs form the next batch. A lone caller never waits. The next batch waits
// briefly for the callers of the last one (gatherer.go). If one request makes a batch fail, the broker repeats the
// batch request by request. A request that has to wait for a lock then gets a transaction of its own.
//
// Polls: the dispatcher of a queue claims messages for all polls that wait there. A poll that finds no message waits
// for a wake-up by eventstore.Notifier. The fallback check finds messages that came without one: each second it asks in
// one statement for all queues with waiting polls (TestOneLookForAllQueues_Long). If a claim finds fewer messages than the
// polls want, leat_core.divide_picks divides them evenly. Under load each poll gets several messages in turn, because a
// delivery costs more than a message (flow.go). A Consumer waits like a poll whenever it has room.
//
// Direct delivery (reservation.go): the database refuses it whenever a claim could have another result
// (TestDirectDeliveryEqualsAClaim_Long, TestDirectDeliveryOvertakesNothing).
//
// Streams: a stream is like a FIFO queue with a single key, whose append lock also orders the version checks of a
// versioned stream. A broker sends the publishes of a stream in one batch at a time, and waits in line for those of
// other brokers (leat_core.hold_keys). The same holds for a queue with a limit, whose size is in leat.queue_sizes.
//
// Consumer registry: leat.queue_uses has the number of consumers that each broker has for a queue. A broker writes it
// when consumers come and go, and reconciles it each second. A consumer registers durably. Polls and declarations are
// recorded only for queues with delete_after, and rarely. auto_delete.sql decides whether a channel is in use. In the same
// periodic check, a broker picks up [Broker.Relieve] requests for its consumers.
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
// # Rounds
//
// Settlements and claims of all queues share transactions, called rounds. A round runs one statement for all its acks,
// including those that polls carry. Up to 64 further statements follow: nacks, releases and extensions, and then one claim
// for each queue.
//
// Two rounds can run at once, but a broker runs only one claim per queue at a time. These rules make the most of that:
//
//   - A small claim costs about the same for eight polls as for four. So while a queue has a backlog, the next claim waits
//     up to 2 ms for the polls that carried their acks in the last one.
//   - In a FIFO queue, acks cost almost as much as claims, because both change a lane for each key. So while its claims
//     deliver 100 messages or more, polls that find the queue busy send their acks ahead, to run beside the current claim.
//   - Push consumers that keep up with their queue get their messages in turns, so each of their acks would have a round to
//     itself. Acks that nothing depends on therefore commit at most every 10 ms (linger.go).
//
// A claim that shares a round may wait 100 ms for a lock, and run for 500 ms. If it fails, the round is repeated
// without it, and the claim runs in a transaction of its own, without these limits. So do polls by routing key, and the
// full scans of a queue whose last one took more than 50 ms. Acks never join such a transaction. After four failures,
// all claims leave the round, so that its acks do not wait for one timeout after another. An ack that meets a lock
// likewise leaves its round. It then shares a transaction only with acks of its own queue, and the queues take turns of
// 500 ms on two connections (ack_blocked.go). Nacks, releases and extensions have the limits of a claim, and join those
// acks when they leave their round.
//
// # Causes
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
//
// # Reading order
//
// broker.go, then publish.go, deliver.go and settle.go, which document the commands that internal/publish and
// internal/deliver implement, and catalog.go and configure.go, likewise. Every other subject is a file here, beside its
// SQL: recover.go and recover.sql, republish.go and republish.sql, and so on. sql_api.sql and sql_api_publish.sql begin
// the public SQL functions. All subjects share internal/core, which has the environment and the channel cache.
package commands
