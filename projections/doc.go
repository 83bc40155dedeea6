// Package projections is the queue engine: the SQL that changes queues and the catalog, and rebuilds them
// from the log. It also makes the decisions that need locks, such as deduplication, limits, retries and
// circuits.
//
// Read queue-engine.md first. It explains runs, lanes, their states and the
// idioms of the SQL, and follows one claim row by row. README.md lists the folders.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Guarantees
//
//   - G1: the views equal a fold of the log, message by message. leat_core.verify_views compares
//     both in one snapshot.
//   - G1: a fold up to an earlier position equals the views at that position, even for channels
//     that are deleted now (TestG1G4G5G7Model_Long).
//   - G1: so does a replay from a view snapshot, and a forged snapshot is found (TestSnapshotsAreVerifiedAndRepaired,
//     TestSnapshotsFollowRetention_Long).
//   - G1: the catalog equals a fold of the log, and a rebuild restores it from empty tables
//     (TestG1CatalogModel_Long, TestG1TheLogWins, TestCatalogOutlivesRetention_Long).
//   - G2: the views survive a crash of PostgreSQL, and so does each delivery (TestDurableViewsSurviveACrash_System,
//     commands.TestG2DeliveriesSurviveACrash_System).
//
// # Publishes and lanes
//
// A parcel is a value passed between the steps of a publish, and is never stored. It is a group of messages that arrive
// in the same channel with the same priority, due time and expiry. leat_core.write_messages numbers those steps.
//
// A head_id of 9223372036854775807, the largest bigint, marks a parked lane. It looked empty, but an open publish may be
// adding to it, so it stays ready and sorts behind all others. The lane of a half-open circuit is ready without a waiting
// run: its head is the probe, which the claim recovers from the dead letters.
//
// A queue has one floor for all its keys. A ready message that nobody takes holds it back, and so does an open transaction
// that has appended to the log. A claim raises the floor after it has passed more than 200 dead index entries.
//
// # Rebuilding
//
// Runs and lanes are logged tables, so they survive a crash and reach standbys. Rebuilding them after a crash would save
// little, and make the outage grow with the backlog.
//
// leat rebuild empties them along with leat.views_alive, whose single row means "the views are complete", and fills them
// again. If it is interrupted, the first broker to notice takes over.
//
// leat_core.fold starts from the checkpoint, a recent copy of the runs (leat.checkpoints), reads the events after it, and
// lets the last event of each message decide its state. leat verify runs it over the whole log. It spills to temporary
// files, so its memory stays the same as the log grows. --as-of queries start from view snapshots instead.
//
// Until the rebuild commits, polls and settlements fail with SQLSTATE LE001. Publishes still append their events, and leave
// their runs in leat.unplaced. The rebuild clears that table in the statement that reads the log, and runs that commit later
// are placed afterwards. So each message enters its queue once, in the order of its key.
//
// Streams, replication points, republishes and the catalog are not emptied. They have folds too, for leat verify and leat
// rebuild. If retention has dropped the start of the log, the log.dropped event holds the state of streams and points at
// that position. Queues need no such record, because retention keeps the events of every message that they still hold.
//
// # View snapshots
//
// Replaying the log tells what a queue held at any moment, but takes longer the older the queue is. So brokers cut the log
// into short spans, and record what all queues held at the end of each. A query starts from the last such snapshot before
// its moment, and replays less than one span.
//
// A span ends when it weighs 32,768: each position counts 1, and so does each message that a batch event names. A purge of a
// large backlog therefore ends its span at once. The end of a partition ends a span too.
//
// A snapshot stores only what its span has changed. A message that arrives and leaves within one span takes no space, and
// one that waits for a month is stored once. leat.snapshot_chunks has rows of up to 1,000 messages of one queue in one
// state. Each message is valid from the snapshot "since" to the one before "until", which a later span sets when it changes
// the message. A GiST index finds the chunks of a queue by snapshot and range of IDs, so a page of messages reads only its
// own chunks, and a quiet queue none of a busy one.
//
// While consumers keep up, nearly every message arrives and is acked within one span. Taking a snapshot, and listing a past
// queue, leave those out of the replay. Verification replays them all, so it also checks that shortcut.
//
// Chunks hold numbers and times: IDs, attempts, and the positions of the events that decide the rest. Routing keys, headers
// and failure reasons are read from those events when a query needs them. An erasure therefore has nothing to change in a
// snapshot, and cannot race with one. New columns have to keep it that way.
//
// If a snapshot writes more than 5 % of its span's size, the next span is twice as long, up to eight times the usual weight.
// Longer spans have more messages that come and go within them.
//
// Retention takes the missing snapshots of a partition before it drops it, and afterwards removes those before the log's new
// beginning. The first one that remains knows which messages were waiting there, even those whose events are gone. While
// retention replaces partitions, it holds the snapshots' advisory lock, so that a backfill cannot keep it from locking the log.
//
// If events were dropped before there were snapshots, the first is computed from the events that retention has kept. It
// lacks the messages that had left their queues by then, so it is complete only from the last log.dropped event on
// (known_from). For earlier moments, queries fall back to the checkpoint, or fail with events_gone. So they do after a
// gap in the log, up to the restore that has skipped it (leat_core.gaps).
package projections
