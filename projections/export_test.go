package projections

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{aliveSQL, sampleSQL, gapsSQL, checkpointSQL, markLostSQL, rebuildSQL, heldSQL, lockStreamsSQL, clearStreamsSQL, restoreStreamsSQL, restoreKeysSQL, restorePointsSQL, restoreRepublishesSQL, wrongStreamsSQL, refusePublishesSQL, refusesPublishesSQL, verifySQL, lockSizesSQL, recountSizesSQL, holdSizesSQL, mergeSizesSQL, wrongCatalogSQL, rebuildCatalogSQL, restoreDedupSQL, checkCheckpointSQL, snapshotLagSQL, takeSnapshotSQL, verifySnapshotsSQL, wrongSnapshotSQL, dropSnapshotsSQL, dropCheckpointSQL, indexKeysSQL, holdLogSQL, wrongSpansSQL, discardSpansSQL}
}
