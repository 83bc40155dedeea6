package mirrors

import (
	"context"
	"fmt"
	"strings"
	"time"

	"leat/eventstore/domain"
)

const saveTimeout = 5 * time.Second

// checkpoint is a row of leat.mirror_checkpoints. It counts in stream offsets, or in log positions for a log mirror.
type checkpoint struct {
	epoch           domain.Position
	rewindLimit     int64   // lowest position to which the mirror may rewind
	nextToCopy      int64   // everything before this was copied to the target
	endOffsets      []int64 // the target's end offsets when the checkpoint was saved; nil without one
	lostToRetention int64
}

// mirrorState is what the database knows of a mirror and its source.
type mirrorState struct {
	startMode           string // earliest, latest or ""
	nextToCopy          int64
	nothingCopied       bool // the mirror has copied nothing yet
	epoch               domain.Position
	history             epochHistory
	sourceStart         int64           // the source's first offset or position
	lastRestorePosition domain.Position // the last log.restored event
	lastCheckpoint      checkpoint
	ownsCheckpoint      bool // the checkpoint is from the mirror's current declaration, not an earlier one

	// On a copy of the database that has not taken over:
	ownedByOriginalDB bool // the original has declared the mirror, or has written to its target
	needsUnusedTarget bool // the copy has not written to the target yet
}

// epochHistory lists a source's epochs, oldest first, and the offset or position at which each begins.
type epochHistory struct {
	epochs []domain.Position
	began  []domain.Offset
}

// epochOf returns the epoch in which a message was published. That is part of its ID at the target, which a later epoch
// must not change: the target could not recognize a message that is sent again.
func (h epochHistory) epochOf(offset domain.Offset) domain.Position {
	i := len(h.epochs) - 1
	for i > 0 && h.began[i] > offset {
		i--
	}
	return h.epochs[i]
}

// sourceEpochSQL selects the epoch of a mirror's source, which changes with each database restore. For a mirror of the
// log, it is the time of the last restore.
const sourceEpochSQL = `coalesce(
        (select leat_core.epoch_of(c.id, c.epoch) from leat.channels c where c.id = m.channel_id),
        (select (extract(epoch from h.restored_at) * 1000000)::bigint from leat.home h),
        0)`

const loadStateSQL = `-- mirrors.loadState
select m.start,
       m.next,
       m.mirrored_at is null,
       coalesce(m.failure, ''),
       ` + sourceEpochSQL + `,
       history.epochs,
       history.began,
       coalesce(s.first_offset, (select b.first_position from leat.log_begin b), 1),
       coalesce((select h.restored from leat.home h), 0),
       coalesce(k.epoch, 0),
       coalesce(k.first, 0),
       coalesce(k.next, 0),
       k.ends,
       coalesce(k.lost, 0),
       coalesce(k.declared_at = m.declared_at, false),
       coalesce(least(m.declared_at, k.declared_at) <= waiting.copied_at, false),
       waiting.copied_at is not null and k.target is null
from leat.mirrors m
left join leat.home waiting on waiting.needs_takeover
left join leat.streams s on s.channel_id = m.channel_id
left join leat.mirror_checkpoints k on k.target = m.target and k.channel_id is not distinct from m.channel_id
cross join lateral (
    select array_agg(e.epoch order by e.epoch, e.began desc) as epochs,
           array_agg(e.began order by e.epoch, e.began desc) as began
    from (
        select greatest(k.least_epoch, (select c.epoch from leat.channels c where c.id = m.channel_id), 0), 0::bigint
        union all
        select p.epoch, p.began from leat.epochs p where p.channel_id = m.channel_id
        union all
        select (n.data ->> 'epoch')::bigint, (n.data ->> 'lastPosition')::bigint + 1
        from leat.home h, leat_core.log_notes('log.restored') n
        where m.channel_id is null and n.position < h.restored
        union all
        select (extract(epoch from h.restored_at) * 1000000)::bigint, coalesce(h.restored_after + 1, h.restored)
        from leat.home h
        where m.channel_id is null
    ) e (epoch, began)
    where e is not null
) history
where m.name = $1
  and m.declared_at = $2
  and not leat_core.restore_unchecked()`

func (w *worker) loadState(ctx context.Context) (s mirrorState, err error) {
	err = w.Pool.QueryRow(ctx, loadStateSQL, w.Name, w.DeclaredAt).Scan(&s.startMode, &s.nextToCopy, &s.nothingCopied, &w.savedFailure, &s.epoch,
		&s.history.epochs, &s.history.began, &s.sourceStart,
		&s.lastRestorePosition, &s.lastCheckpoint.epoch, &s.lastCheckpoint.rewindLimit, &s.lastCheckpoint.nextToCopy, &s.lastCheckpoint.endOffsets, &s.lastCheckpoint.lostToRetention, &s.ownsCheckpoint, &s.ownedByOriginalDB, &s.needsUnusedTarget)
	if err != nil {
		return s, fmt.Errorf("read the checkpoint: %w", err)
	}
	w.savedPosition = s.nextToCopy
	return s, nil
}

// saveCheckpointSQL stores a mirror's progress. The stored position may move backwards only if it is unchanged since the worker
// last saw it ($3), so that an operator's concurrent skip is not undone. An offset from before a database restore is
// not saved, because it could skip messages published since.
const saveCheckpointSQL = `-- mirrors.saveCheckpoint
with moved as (
    update leat.mirrors m
    set next = case when m.next = $3 then $4 else greatest(m.next, $4) end,
        mirrored_at = case when m.next < $4 then clock_timestamp() else m.mirrored_at end
    where m.name = $1
      and m.declared_at = $2
      and ` + sourceEpochSQL + ` = $5
    returning m.target, m.channel_id
)
insert into leat.mirror_checkpoints as k (target, channel_id, declared_at, next, epoch, first, ends, lost)
select m.target, m.channel_id, $2, $4, $5, $6, $7, $8
from moved m
on conflict (target) do update
set channel_id = excluded.channel_id,
    declared_at = excluded.declared_at,
    next = excluded.next,
    epoch = excluded.epoch,
    least_epoch = case when k.channel_id is not distinct from excluded.channel_id then k.least_epoch end,
    first = excluded.first,
    ends = excluded.ends,
    lost = excluded.lost`

func (w *worker) saveCheckpoint(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	tag, err := w.Pool.Exec(ctx, saveCheckpointSQL, w.Name, w.DeclaredAt, w.savedPosition, w.progress.nextToCopy, w.progress.epoch, w.progress.rewindLimit, w.progress.endOffsets, w.progress.lostToRetention)
	if err != nil {
		return fmt.Errorf("save the checkpoint: %w", err)
	}
	if tag.RowsAffected() == 0 {
		return errReconnect
	}
	w.savedPosition = w.progress.nextToCopy
	return nil
}

const saveFailureSQL = `-- mirrors.saveFailure
update leat.mirrors m
set failure = nullif($3, ''),
    failed_at = case when $3 <> '' then clock_timestamp() end
where m.name = $1
  and m.declared_at = $2`

// saveFailure stores why the mirror has stopped, or "" if it works. If that fails, the next report does it.
func (w *worker) saveFailure(ctx context.Context, failure string) {
	if failure = strings.ToValidUTF8(strings.ReplaceAll(failure, "\x00", ""), "?"); failure == w.savedFailure {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	if _, err := w.Pool.Exec(ctx, saveFailureSQL, w.Name, w.DeclaredAt, failure); err == nil {
		w.savedFailure = failure
	}
}
