// Package projections keeps the catalog and the queue views, which are derived from the log.
//
// leat.queue_runs has the messages of queues. A run is a row with several messages that have
// the same state. leat.lanes has the keys of FIFO queues. leat.queue_sizes counts the waiting
// messages of queues that have a limit.
//
// # Guarantees
//
//   - G1: the views equal a fold of the log, message by message. leat_core.verify_views compares
//     both in one snapshot.
//   - G1: a fold up to an earlier position equals the views at that position, even for channels
//     that are deleted now (TestG1G4G5G7Model).
//   - G1: the catalog equals a fold of the log, and a rebuild restores it from empty tables
//     (TestG1CatalogModel, TestG1TheLogWins, TestCatalogOutlivesRetention).
//   - G2: a crash of PostgreSQL empties the unlogged views, but loses nothing. The first broker
//     that notices it rebuilds them.
//
// # How it works
//
//	commands ── append event ──▶ leat.events ── leat_core.fold ──▶ what the views must be
//	         └─ move the runs ─▶ leat.queue_runs, leat.lanes ◀─ rebuild
//
// This package has all SQL that changes the state of a queue (TestDependenciesInSQL, in cmd/leat).
// Commands call it. The transaction that appends an event also moves the runs.
//
// leat.effects defines what each kind of event does to messages. Claims, acks and publishes are
// frequent, so they have statements of their own. All other changes take three steps: lock the
// runs, split them so that they have no other messages (leat_core.split_runs), and move them by an
// event (leat_core.move_runs).
//
// The fold reads the log after the last checkpoint. The last event of a message decides its
// state, as defined by leat.effects. The same fold answers questions about the past, up to a
// position and for some channels. It then starts at the checkpoint if that is old enough, and
// otherwise at the beginning of the log. leat_core.rebuild_views writes the result of the fold.
// leat.views_alive has one row while the views are complete.
//
// Streams, replication points and republishes are logged tables, which commands and replication
// change. Verify compares them with the log too, and a rebuild by hand restores them
// (streams.sql; TestG1G4G5G7Model).
//
// leat_core.catalog_effects defines what each event does to the catalog (catalog.sql). Commands apply
// the effects through leat_core.record_catalog. catalog_fold.sql folds them from the latest snapshot,
// and catalog_rebuild.sql writes the rows that differ.
//
// The comment of each table names its class (TestEveryTableHasAClass): a rebuild restores a read model,
// and leaves the log, its bookkeeping and secrets alone. Ephemeral tables may be emptied.
//
// If the beginning of the log was dropped, its log.dropped event has the state of streams and
// points at that position. Queues need no older events, because retention keeps all events that
// they need (compaction.sql).
//
// # When things fail
//
// While the views are lost, a publish only appends its events and stores the ids in
// leat.unplaced. Polls and settlements get SQLSTATE LE001. The rebuild clears leat.unplaced in
// the statement that reads the log. A publish that commits later is placed later. So each
// message is placed once, and in the order of its key.
//
// Durable views (SetDurable, `leat serve --durable-views`) are logged tables. A crash does not
// empty them, but each change writes WAL (TestDurableViewsSurviveACrash).
//
// Package async has the views that follow the log after the commits, such as statistics.
//
// # Reading order
//
// What happens to a message: write*.sql, routes.sql, dedup.sql, limits.sql, place.sql,
// copy_dead.sql, claim.sql, pick_*.sql, settle.sql, runs.sql, waiting.sql, fail.sql, lanes.sql, circuits.sql,
// dead_letters.sql, erase.sql, sweep.sql. The same from the log: fold.sql, rebuild.sql,
// streams.sql, retention.sql, durable.go, views.go.
package projections
