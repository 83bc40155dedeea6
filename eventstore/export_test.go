package eventstore

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{
		makePartitionsSQL, extendLogSQL, closePartitionsSQL, endPartitionSQL, logSizeSQL, databaseSizeSQL, usersSQL, oldestUserSQL, noticeRestoreSQL, durablePositionSQL, trimGapsSQL, settledPositionSQL, openAppendSQL, behindSettledSQL,
		readRangeSQL, logSettingsSQL, trySealSQL, unsealedSQL, appendSealSQL, sealsSQL, keepLogSQL, lastSealSQL,
		appendResealedSQL, sealOfSQL, format1EndSQL, insertSealSQL, markFormat1SQL, notResealedSQL, renumberSQL, resealedBlockSQL, transactionsSQL,
		segmentsSQL, segmentsOfSQL, segmentOfLeafSQL, lastSegmentSQL, channelNamesSQL, insertSegmentSQL, readEventsSQL, unsaltedSQL, recordRewritesSQL,
		expiredSegmentsSQL, pruneSegmentSQL, rootsSQL, unsignedSQL, beginOriginSQL, saveCheckpointSQL, lastCheckpointSQL, declarationsSQL,
		spansSQL, gapsWithinSQL, lastRestoreSQL, lastErasureSQL, firstEventSQL, treeFromSQL,
		droppedSQL, anySealSQL, acceptKeptSQL, lockCompactionSQL, sameLogSQL, planCompactionSQL, packPartitionSQL, stagePartitionSQL, keptEventsSQL, snapshotCatalogSQL, retentionDueSQL, firstPositionSQL, pruneHistorySQL, pruneCausesSQL, logBeginSQL, logPartitionsSQL, logPinsSQL, renewCheckpointSQL, takeSnapshotSQL, pauseSnapshotsSQL, logBaseSQL, dropLogSQL, sealAtSQL, erasuresSQL, findArchiveSQL, noteArchiveSQL, takeOverArchiveSQL, wantCheckSQL, uncheckedSQL, requestKeptCheckSQL, checkDiskSQL, notifyBrokersSQL, registerBrokerSQL, leaveSQL, localSQL, markSQL, replayedSQL,
	}
}

// CanonicalColumns exports canonicalColumns.
const CanonicalColumns = canonicalColumns

// SealUnsalted seals the whole log as earlier releases did.
func (s *Store) SealUnsalted(ctx context.Context) (*Seal, error) {
	seal := &Seal{From: 1, Algorithm: unsaltedAlgorithm}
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
