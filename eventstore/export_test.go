package eventstore

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{
		makePartitionsSQL, extendLogSQL, closePartitionsSQL, endPartitionSQL, reloadPartitionsSQL, logSizeSQL, databaseSizeSQL, tableLockHoldersSQL, oldestLockHolderSQL, detectRestoreSQL, durablePositionSQL, trimGapsSQL, settledPositionSQL, oldestOpenAppendSQL, firstUnsettledTimeSQL,
		readRangeSQL, readUnsealedSQL, commitPayloadsSQL, forceIndexScansSQL, trySealLockSQL, nextUnsealedRangeSQL, appendSealSQL, sealsSQL, blockPartitionDropsSQL, lastSealSQL,
		appendResealedSQL, sealOfSQL, format1EndSQL, insertSealSQL, markFormat1SQL, sealsToRehashSQL, renumberChannelsSQL, resealedBlockSQL, transactionsSQL,
		segmentsSQL, segmentsAtPositionsSQL, segmentOfLeafSQL, lastSegmentSQL, channelNamesSQL, insertSegmentSQL, readEventsSQL, unsaltedPositionsSQL, recordRewritesSQL,
		expiredSegmentsSQL, pruneSegmentSQL, segmentRootsSQL, segmentToSignSQL, setLogOriginSQL, saveCheckpointSQL, lastCheckpointSQL, channelDeclarationsSQL,
		channelsInScopeSQL, partitionSpansSQL, gapsWithinSQL, lastRestoreSQL, lastErasureSQL, firstEventSQL, treeStartSQL,
		outboxesSQL, outboxSQL, replaceReportSQL, firstReportSQL, forgetOutboxErrorsSQL,
		nightlyArchivesSQL, reportNightlyArchiveSQL, forgetNightlyArchiveSQL, finishNightlyErasureSQL, saveNightlyErasureSQL, nightlyErasuresSQL, noteHoldingArchivesSQL,
		logDroppedEventSQL, anySealSQL, overwriteKeptDigestsSQL, lockCompactionSQL, logUnchangedSQL, logIdleSQL, planCompactionSQL, packPartitionSQL, stagePartitionSQL, keptEventsSQL, snapshotCatalogSQL, retentionDueSQL, firstPositionSQL, pruneHistorySQL, noteStatisticsStartSQL, pruneCausesSQL, pruneLastingIDsSQL, logBeginSQL, logPartitionsSQL, logPinsSQL, renewViewCheckpointSQL, takeSnapshotSQL, pauseScansSQL, scanLockClassSQL, tryScanLockSQL, pauseSnapshotsSQL, logBaseSQL, dropLogSQL, sealUnchangedSQL, erasuresSQL, findArchiveSQL, appendLogArchivedSQL, takeOverArchiveSQL, requestArchiveCheckSQL, uncheckedRangesSQL, requestKeptCheckSQL, checkDiskSQL, notifyBrokersSQL, notifyQueueSQL, registerBrokerSQL, deregisterBrokerSQL, localSyncCommitSQL, writeReplayMarkerSQL, lastReplayedMarkerSQL,
	}
}

// ScanUntil holds the locks of a verification.
func (s *Store) ScanUntil(ctx context.Context, done <-chan struct{}) error {
	return s.withScanLock(ctx, func(pgx.Tx) error {
		<-done
		return nil
	})
}

// CanonicalColumns exports canonicalColumns.
const CanonicalColumns = canonicalColumns

// SealUnsalted seals the whole log as earlier releases did.
func (s *Store) SealUnsalted(ctx context.Context) (*domain.Seal, error) {
	seal := &domain.Seal{From: 1, Algorithm: unsaltedAlgorithm}
	last, _, err := s.LastSeal(ctx)
	if err != nil {
		return nil, err
	}
	if last != nil {
		seal.From, seal.Previous = last.To+1, last.Digest
	}
	return seal, s.withIndexScans(ctx, func(tx pgx.Tx) error {
		high, err := settledPosition(ctx, tx)
		if err != nil {
			return err
		}
		erased, err := readErasures(ctx, tx, seal.From-1, high)
		if err == nil {
			err = digestBlocks(seal, logRows(ctx, tx), unsaltedHasher(erased, false), high)
		}
		if err != nil {
			return err
		}
		return tx.QueryRow(ctx, appendSealSQL, seal).Scan(nil, &seal.Position)
	})
}
