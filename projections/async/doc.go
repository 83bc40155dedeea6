// Package async maintains the asynchronous projections. These are read models that follow the log
// after the commits, in transactions of their own. Commands do not know them.
// docs/operations/monitoring.md describes how to use and operate them.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Guarantees
//
//   - Each event counts exactly once in each projection, even if a batch is killed at any step.
//     The effects and the checkpoint are committed together (TestExactlyOnceKilledAtEveryStep_Long,
//     TestExactlyOnceStoppedAtAnyMoment, TestManyBrokersTakeEachBatchOnce_Long).
//   - The projections equal a fold of the log, message by message (TestStatisticsEqualTheLog).
//   - When Stop returns, no batch is running (TestStopAndStart).
//   - After a restore from a dump, or a crash of the server, projections continue where they
//     were (TestRestoredAndKilled_System).
//   - No event that commits late is missed, because a batch ends at the settled position
//     (TestProjectionSeesLateCommits_Long).
//
// # How it works
//
//	wake ─▶ backoff ─▶ subscriber of watermill-sql ─▶ router ─▶ runner ─▶ Projection.Apply, of each
//	          ▲          │ 1. nextBatchSQL: lock the                    │ 2. read the range once,
//	          └──────────┤    checkpoints, choose a range          │    write the rows
//	                     └ 3. move the checkpoints, commit ◀─ ack ─┘
//
// Projections at the same position share a batch, so they read the log once. A projection that
// is behind, because it was stopped or had failed, catches up in batches of its own. Then it
// joins the others. A second runner handles the generations that are being built, so the live
// generations do not wait for them.
//
// One watermill message carries a range of positions, not one event. The log has a row for each
// published message, and a watermill message for each row would cost more than the work itself.
// A range has at most BatchSize positions. Projections that have caught up look for new events
// once a second, so that a transaction has many events.
//
// Many brokers may run a Service on one database. A batch locks the rows of its generations in
// leat.projections. A broker that finds them locked tries again later. Nothing is kept in
// memory between batches, so any broker can take the next batch.
//
// A reader that waits for a position wakes the projections of its broker (TestWakeMovesIt).
//
// # Problems of watermill-sql that this package avoids
//
// The subscriber (v4.1.2) would, by itself:
//
//   - treat an error of fetching as "no messages". nextBatchSQL always returns a row, and
//     backoff notices if the row is missing (TestWatermillHidesErrorsOfFetching);
//   - only log an error of a commit. batchTx keeps the error for backoff
//     (TestWatermillHidesErrorsOfCommits);
//   - send a nacked message again in the same transaction, which an SQL error has aborted. The
//     handler never nacks, and each try has a savepoint (TestPoisonStopsOneProjection);
//   - commit half of a handler's work when the subscriber is closed, or after the deadline for
//     acks. batchTx waits for the handler, and commits nothing without the checkpoint. There is
//     no deadline (TestWatermillCommitsHalfABatchWhenClosed);
//   - use serializable transactions, because its adapter for pgx does not know read committed.
//     beginner begins the transactions (TestWatermillKnowsNoReadCommitted);
//   - never ack position 0, and make its own tables. The first event has position 1, and
//     migrations make the tables (TestWatermillPositionsAndTables).
//
// # Generations
//
// Each row of a projection belongs to a generation. A rebuild makes a second generation from the
// beginning of the log, while queries read the live one. When the second generation has caught
// up, it replaces the live one in the transaction of a batch. Then the rows of the old
// generation are removed. A newer Version of the code starts such a rebuild.
//
// # The projections
//
// Statistics counts the events of each channel and minute. It also stores sketches of two
// latencies: from the publish, or the due time, to the first delivery, and to the ack. For
// these, and to know how many messages a queue had at any minute, it keeps the messages of
// queues in leat.pending_messages, with two or three bytes for each. A message that is
// recovered after it had expired counts without a latency. For metrics, it adds the same events
// to the totals of their channel, with a histogram of the times from delivery to ack.
//
// Consumers stores when each consumer was last seen in a channel, and what it did. Failures
// stores which keys fail, and why. Causes stores which messages name a message as their cause,
// and counts them by pairs of channels.
//
// The cost of the first three together, with messages that are published, delivered and acked
// in batches of 100: 3.5 µs of CPU time for each message, 1.6 µs of them in PostgreSQL.
// They catch up at more than 60,000 messages/s (BenchmarkCatchUp).
//
// # When things fail
//
// After a temporary error, such as a lost connection, a timeout, a lock or a full disk, the
// batch is tried again. The wait is 50 ms to 5 s, and batches become smaller. For any other
// error, savepoints help to find the one event that causes it. The projection keeps the effects
// of all earlier events and waits at this event (projection.failed), until an operator retries or skips it.
// The other projections continue (TestPoisonStopsOneProjection).
//
// If the service cannot find out which projections to run, it tries again in the same way
// (TestLooksAgainSoonAfterAnError).
//
// # What it does not do
//
// Only log retention and erasure remove rows of a live generation.
// There is a row for each channel and minute with
// traffic, for each consumer and channel, and for each key and reason of failures. A rebuild
// knows only the events that are still in the log.
//
// # Reading order
//
// projection.go, service.go, runner.go, adapters.go, tx.go, backoff.go,
// poison.go, control.go; log.go, statistics.go, statistics_fold.go, pending.go, sketch.go,
// statistics_rows.go, statistics_totals.go, consumers.go, failures.go, causes.go.
package async
