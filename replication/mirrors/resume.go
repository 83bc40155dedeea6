package mirrors

import (
	"context"
	"errors"
	"fmt"

	"leat/eventstore/domain"
)

var (
	errNoResumePosition = errors.New("the target has had messages, but none is left to resume after: " +
		"stop the mirror, and declare it with --from earliest or --from latest")
	errTargetTruncated = errors.New("the target has lost confirmed messages, and they cannot be sent again without repeating others: " +
		"delete the target to have it refilled, or stop and declare the mirror to accept the gap")
)

// unknownPosition means that no resume position in the current source is known.
const unknownPosition = -1

// resumeCheckpoint decides where copying continues.
func (w *worker) resumeCheckpoint(ctx context.Context, s mirrorState, found targetTail) (at checkpoint, err error) {
	if w.LogID.Foreign(found.logID) { // its offsets say nothing about this log, although the epochs may be equal
		return at, fmt.Errorf("the target has the messages of another log, %s: %w", found.logID, errTargetHasOtherLog)
	}
	if err := w.checkTargetAhead(ctx, s.lastCheckpoint, found); err != nil {
		return at, err
	}
	at = checkpoint{epoch: s.epoch, rewindLimit: s.nextToCopy, endOffsets: found.endOffsets}
	if s.ownsCheckpoint {
		at.rewindLimit = s.lastCheckpoint.rewindLimit
		at.lostToRetention = s.lastCheckpoint.lostToRetention
	}
	fresh := s.nothingCopied && !s.ownsCheckpoint
	floor := s.nextToCopy
	switch truncated := anyPartitionEndsEarlier(found.endOffsets, s.lastCheckpoint.endOffsets); {
	case truncated && s.ownsCheckpoint:
		if !found.neverWritten() && (found.noMirroredMessages || len(found.endOffsets) > 1) {
			return at, errTargetTruncated
		}
		w.Logger.Warn("the target of a mirror has lost confirmed messages, which are sent again", "mirror", w.Name)
		floor = at.rewindLimit
		s.lastCheckpoint = checkpoint{}
	case fresh && s.startMode != "" && found.noMirroredMessages: // redeclared with a start position: fill the empty target again
		found.lastPosition = nil
		s.lastCheckpoint = checkpoint{}
	case truncated || (found.neverWritten() && !s.ownsCheckpoint):
		s.lastCheckpoint = checkpoint{}
	case s.lastCheckpoint.endOffsets != nil && found.noMirroredMessages && !anyPartitionEndsEarlier(s.lastCheckpoint.endOffsets, found.endOffsets):
		found.lastPosition = nil // use the checkpoint: the position stored in Kafka may predate a refill of the topic
	}
	if found.hasSequence && s.lastCheckpoint.endOffsets != nil {
		// Resume after the last sequence number known to be mirrored. Later ones may have been mirrored messages or
		// delete markers, which only the target's duplicate detection can tell apart.
		at.endOffsets = []int64{max(s.lastCheckpoint.endOffsets[0], found.lastMirroredSequence)}
		if found.lastMirroredSequence <= s.lastCheckpoint.endOffsets[0] {
			found.lastPosition = nil // prefer the newer checkpoint, which may record a gap before the target's last message
		}
	}
	if fresh && s.startMode == "" && found.lastPosition == nil && s.lastCheckpoint.endOffsets == nil && found.noMirroredMessages && !found.neverWritten() {
		return at, errNoResumePosition
	}
	copied, err := w.copiedUpTo(ctx, s, found)
	if err != nil {
		return at, err
	}
	at.nextToCopy = max(floor, copied)
	if fresh && s.startMode != "latest" && copied != unknownPosition {
		at.nextToCopy = copied // may precede the mirror's start, if retention ran while no mirror was declared
	}
	if at.nextToCopy < s.sourceStart {
		w.Logger.Error("retention has removed messages that the target of a mirror lacks", "mirror", w.Name, "from", at.nextToCopy, "next", s.sourceStart)
		at.lostToRetention += s.sourceStart - at.nextToCopy
		at.rewindLimit = s.sourceStart
		at.nextToCopy = s.sourceStart
	}
	return at, nil
}

const noticeMirroredSQL = `-- mirrors.noticeMirrored
select leat_core.notice_mirrored($1, $2, $3)`

// checkTargetAhead returns errReconnect if the target's last message reveals a restore that nothing else has shown. The
// database may then be a copy.
func (w *worker) checkTargetAhead(ctx context.Context, saved checkpoint, found targetTail) error {
	last := found.lastPosition
	// A message proves nothing without its log's ID. Nor does one from before this source's checkpoint, which may be of another source.
	if last == nil || found.logID != w.LogID || saved.endOffsets == nil || !anyPartitionEndsEarlier(saved.endOffsets, found.endOffsets) {
		return nil
	}
	var restored bool
	if err := w.Pool.QueryRow(ctx, noticeMirroredSQL, w.Name, last.Epoch, last.Offset).Scan(&restored); err != nil {
		return fmt.Errorf("compare the target with the log: %w", err)
	} else if !restored {
		return nil
	}
	w.Logger.Warn("the target of a mirror has a message that the log lacks, so this database was restored", "mirror", w.Name, "message", last.String())
	return errReconnect
}

// copiedUpTo returns the source position up to which the target is complete, judging by its last message and the
// checkpoint.
func (w *worker) copiedUpTo(ctx context.Context, s mirrorState, found targetTail) (next int64, err error) {
	next = unknownPosition
	if found.lastPosition != nil {
		if next, err = w.clampAfterRestore(ctx, found.lastPosition.Epoch, int64(found.lastPosition.Offset)+1); err != nil {
			return 0, err
		}
	}
	if s.lastCheckpoint.endOffsets == nil {
		return next, nil
	}
	noted, err := w.clampAfterRestore(ctx, s.lastCheckpoint.epoch, s.lastCheckpoint.nextToCopy)
	return max(next, noted), err
}

const clampAfterRestoreSQL = `-- mirrors.clampAfterRestore
select case
           when ` + sourceEpochSQL + ` = $2 then $3::bigint
           when m.channel_id is null then least($3, (select coalesce(h.restored_after + 1, h.restored) from leat.home h),
               (select (n.data ->> 'lastPosition')::bigint + 1 from leat_core.log_notes('log.advanced', $3::bigint - 1, 1) n))
           else coalesce((select least($3, p.same_below) from leat.past_epochs p where p.channel_id = m.channel_id and p.epoch = $2), -1)
       end
from leat.mirrors m
where m.name = $1`

// clampAfterRestore checks a saved position against database restores. If a restore has ended the position's epoch, it clamps the
// position to the end of the data that survived.
func (w *worker) clampAfterRestore(ctx context.Context, epoch domain.Position, place int64) (next int64, err error) {
	err = w.Pool.QueryRow(ctx, clampAfterRestoreSQL, w.Name, epoch, place).Scan(&next)
	return next, err
}
