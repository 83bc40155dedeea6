package projections

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{viewsIntactSQL, verifySampleSQL, takeCheckpointSQL, markViewsLostSQL, rebuildSQL, countQueuedMessagesSQL, lockStreamsSQL, clearStreamsSQL, restoreStreamsSQL, restoreKeysSQL, restorePointsSQL, restoreRepublishesSQL, countStreamMismatchesSQL, refusePublishesSQL, isRefusingPublishesSQL, verifySQL, lockSizesSQL, recountSizesSQL, lockQueuesToMergeSQL, mergeSizesSQL, catalogNeedsRebuildSQL, rebuildCatalogSQL, restoreDedupSQL, checkCheckpointSQL, snapshotLagSQL, takeSnapshotSQL, verifySnapshotsSQL, firstInvalidSnapshotSQL, dropSnapshotsSQL, dropCheckpointSQL, indexKeysSQL, lockLogSQL, keyIndexMismatchesSQL, discardKeyIndexSpansSQL}
}
