// Package deliver leases queue messages to polls and consumers, and settles them. A query that leases messages is
// called a claim.
//
// # Polls
//
// The dispatcher of a queue (dispatcher.go) claims messages for all polls that wait there, one claim at a time. A Consumer
// waits like a poll whenever it has room. If a claim finds fewer messages than the polls want, leat_core.divide_picks
// divides them evenly. Under load, each poll gets several messages in turn (round_robin.go).
//
// A poll that finds no message waits for a wake-up by eventstore.Notifier. The fallback check finds messages that came
// without one. It asks in one statement for all queues with waiting polls (TestOneLookForAllQueues_Long). Only a queue whose
// own scan is slow, by the database's clock, leaves that check and polls by itself.
//
// A publish can deliver directly to a waiting poll (reservation.go). The database refuses that whenever a claim could have
// another result (TestDirectDeliveryEqualsAClaim_Long, TestDirectDeliveryOvertakesNothing).
//
// # Rounds
//
// Settlements and claims of all queues share transactions, called rounds (rounds.go). A round runs one statement for all its
// acks, including those that polls carry. Nacks, releases and extensions follow, and then one claim for each queue.
//
// No queue may hold up the others. A claim that fails or times out leaves its round, and runs in a transaction of its own,
// without the round's limits. So do polls by routing key, and slow full scans (scan.go). Acks never join such a transaction.
// A settlement that meets a lock also leaves its round, and then shares a transaction only with those of its own queue
// (ack_blocked.go).
//
// After a slow commit, the leases of all its queues are restarted together (slow_commit.go).
//
// # The consumer registry
//
// leat.queue_uses has the number of consumers that each broker has for a queue. A broker writes it when consumers come and
// go, and reconciles it periodically (consumer_registry.go). A consumer registers durably. Polls and declarations are recorded
// only for queues with delete_after, and rarely. commands/auto_delete.sql decides whether a channel is in use. The same
// periodic check picks up requests to relieve the broker's consumers (relieve.go), and tells those of paused queues to
// release what they have prefetched (consumer_pause.go).
package deliver
