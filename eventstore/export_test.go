package eventstore

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{
		makePartitionsSQL, endPartitionSQL, logSizeSQL, databaseSizeSQL, usersSQL, noticeRestoreSQL, durablePositionSQL, trimGapsSQL, settledPositionSQL, openAppendSQL, behindSettledSQL,
		readRangeSQL, logSettingsSQL, trySealSQL, unsealedSQL, appendSealSQL, sealsSQL, keepLogSQL, lastSealSQL,
		appendResealedSQL, coveringSealSQL, format1EndSQL, insertSealSQL, markFormat1SQL, notResealedSQL, renumberSQL, resealedBlockSQL, transactionsSQL,
		segmentsSQL, segmentsOfSQL, segmentOfLeafSQL, lastSegmentSQL, channelNamesSQL, insertSegmentSQL, readEventsSQL, unsaltedSQL, recordRewritesSQL,
		expiredSegmentsSQL, pruneSegmentSQL, rootsSQL, unsignedSQL, beginOriginSQL, saveCheckpointSQL, lastCheckpointSQL, declarationsSQL,
		droppedSQL, anySealSQL, acceptKeptSQL, lockCompactionSQL, sameLogSQL, planCompactionSQL, stagePartitionSQL, keptEventsSQL, snapshotCatalogSQL, logBeginSQL, logPartitionsSQL, logPinsSQL, renewCheckpointSQL, logBaseSQL, dropLogSQL, sealAtSQL, erasuresSQL, findArchiveSQL, noteArchiveSQL, checkDiskSQL, tellSQL, enterSQL, leaveSQL, localSQL, markSQL, replayedSQL,
	}
}

// CanonicalColumns exports canonicalColumns.
const CanonicalColumns = canonicalColumns
