// Package projections is the queue engine: the SQL that changes queues and the catalog, and rebuilds them
// from the log. It also makes the decisions that need locks, such as deduplication, limits, retries and
// circuits. Package async has the read models that follow the log after the commit, such as statistics.
//
// Read docs/internals/queue-engine.md first. It explains runs, lanes, parcels, the state numbers and the
// idioms of the SQL, follows one claim row by row, and says what each file does.
//
// # Guarantees
//
//   - G1: the views equal a fold of the log, message by message. leat_core.verify_views compares
//     both in one snapshot.
//   - G1: a fold up to an earlier position equals the views at that position, even for channels
//     that are deleted now (TestG1G4G5G7Model).
//   - G1: so does a replay from a view snapshot, and a forged snapshot is found (TestSnapshotsAreVerifiedAndRepaired,
//     TestSnapshotsFollowRetention).
//   - G1: the catalog equals a fold of the log, and a rebuild restores it from empty tables
//     (TestG1CatalogModel, TestG1TheLogWins, TestCatalogOutlivesRetention).
//   - G2: the views survive a crash of PostgreSQL, and so does each delivery (TestDurableViewsSurviveACrash,
//     commands.TestG2DeliveriesSurviveACrash).
//
// # Reading order
//
// runs.sql, claim.sql, pick_standard.sql, settle.sql, fail.sql, write.sql, fold.sql, snapshots.sql.
package projections
