package restore

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/logrows"
	"leat/eventstore/archive/internal/verify"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// A restore without a damaged file leaves its positions without a partition. That is the log's own form of a gap
// (leat.log_gaps), at which queries fail with events_gone. The log.restored event lists the gap, so that a restore from
// a later archive of this log opens it again.

// checkFiles finds the damaged files, and fails unless they may be skipped. Events whose tree file is damaged still match
// the manifest, so they are loaded.
func (r *Restore) checkFiles(ctx context.Context) error {
	var done int64
	for _, f := range r.manifest.Files {
		failure := f.Verify(r.dir)
		_, _, treeFailure := f.OpenTree(r.dir)
		if err := cmp.Or(r.damagedFiles.Absorb(ctx, failure), r.damagedFiles.Absorb(ctx, treeFailure)); err != nil {
			return err
		}
		switch n := len(r.gaps) - 1; {
		case failure == nil:
			f.Tree = f.Tree && treeFailure == nil
			r.readableFiles = append(r.readableFiles, f)
		case n >= 0 && r.gaps[n][1] == f.From-1:
			r.gaps[n][1] = f.To
		default:
			r.gaps = append(r.gaps, [2]domain.Position{f.From, f.To})
		}
		done += f.Events
		r.config.Progress("checking files", done, r.eventCount)
	}
	if err := r.damagedFiles.Err(); len(r.readableFiles) == 0 {
		return fmt.Errorf("%w No file is intact", err)
	} else if err != nil && !r.config.SkipDamaged {
		return fmt.Errorf("%w To restore the rest, repeat the command with --skip-damaged", err)
	}
	return nil
}

// findGaps adds the gaps that the verification has found.
func (r *Restore) findGaps(ctx context.Context, v *verify.Verifier) {
	for _, gap := range v.Missing {
		if gap[1] >= r.result.From {
			r.gaps = append(r.gaps, [2]domain.Position{max(gap[0], r.result.From), gap[1]})
		}
	}
	// Without the log.dropped event that describes its beginning, the log has to begin at position 1.
	if r.damagedFiles.Err() != nil && v.CheckBegin(ctx) != nil {
		r.result.From = 1
		r.gaps = slices.DeleteFunc(r.gaps, func(gap [2]domain.Position) bool { return gap[1] < r.survey.First })
		r.gaps = append(r.gaps, [2]domain.Position{1, r.survey.First - 1})
	}
	slices.SortFunc(r.gaps, func(a, b [2]domain.Position) int { return cmp.Compare(a[0], b[0]) })
}

// archiveFingerprint tells the restores of different files apart, so that a run does not resume another's work.
func (r *Restore) archiveFingerprint() string {
	return strings.Join(append([]string{r.manifest.Digest()}, layout.Blamed(r.damagedFiles.Err())...), " without ")
}

// channelResolverFor returns a function that finds the channel of a file's events. A name may have passed to another channel
// in a gap, which only the tree file shows.
func (r *Restore) channelResolverFor(f *layout.File) (func(*wire.Event) domain.ChannelID, error) {
	surveyed := func(e *wire.Event) domain.ChannelID { return eventdata.OrZero(r.survey.ChannelOf(e)).ID }
	if len(r.gaps) == 0 {
		return surveyed, nil
	}
	_, open, err := f.OpenTree(r.dir)
	return func(e *wire.Event) domain.ChannelID {
		return cmp.Or(logrows.ChannelID(open.At(e.Position), e.Channel), surveyed(e))
	}, err
}

// dropUnverifiableSealsSQL drops the seals from position $1 on, and the Merkle tree segments from $2 on that are left without a seal.
const dropUnverifiableSealsSQL = `-- archive.dropUnverifiableSeals
with seals as (
    select e.position, (e.data ->> 'to')::bigint as covered
    from leat.events e
    where e.channel_id is null and e.message_ids is not null and e.kind = 'log.sealed'
), dropped as (
    delete from leat.events e where e.position in (select s.position from seals s where s.position >= $1)
)
delete from leat.tree_segments t
where t.last_position >= $2 and t.last_position > (select coalesce(max(s.covered), 0) from seals s where s.position < $1)`

// dropUnverifiableSeals drops the seals that cannot be verified without the damaged files. The broker seals those events again.
func (r *Restore) dropUnverifiableSeals(ctx context.Context, tx pgx.Tx) error {
	first := r.manifest.Files[0]
	from := r.damagedFiles.List()[0].From
	spared := r.result.From
	for _, fault := range r.overriddenFaults {
		r.notef("Positions %d to %d do not match their seal: %s.", fault.From, fault.To, fault.Detail)
		from = min(from, fault.From)
	}
	if from < r.result.From || r.result.From < r.manifest.CompleteFrom() || !first.Tree { // the tree cannot be continued, or the seals are unverified
		from = 0
		spared = 0
	}
	r.notef("%s The events from position %d on get new seals, so later checkpoints of the original no longer verify. Start a new archive.",
		layout.ErrDamaged(r.damagedFiles.List()...).Message, max(from, 1))
	_, err := tx.Exec(ctx, dropUnverifiableSealsSQL, from, spared)
	if err == nil && first.Kept() && r.result.From > 1 {
		_, err = eventstore.ImportKeptTx(ctx, tx, first.Seal) // accepts the kept events that are left
	}
	return err
}

const gapPartitionsSQL = `-- archive.gapPartitions
select format('drop table %s', p.oid::regclass) from leat.partitions p where p.low >= $1 and p.high <= $2::bigint + 1`

// patchCatalogSQL writes a snapshot of the catalog before position $1, unless a later one than all gaps exists. It adds
// the channels whose declaration is missing. Of two equal links, or two channels with one name, the older must have been
// deleted in a gap.
const patchCatalogSQL = `-- archive.patchCatalog` + inferredChannelsSQL + `, folded as materialized (
    select t.name as subject, r.state from leat_core.catalog_tables() t, leat_core.snapshot_rows(t.name, $1::bigint - 1) r
), added as materialized (
    select distinct on (c.id) c.name, c.kind, to_jsonb(c) || jsonb_strip_nulls(jsonb_build_object('epoch', 1,
        'declared_at', (select e.at from leat.events e order by e.position limit 1),
        'deleted_at', (select min(e.at) from leat_core.rare_log('{channel.deleted}') e where e.channel_id = c.id))) as state
    from channels c
    where c.id not in (select (f.state ->> 'id')::integer from folded f where f.subject = 'channels')
), judged as materialized (
    select r.subject, r.state, r.subject in ('channels', 'links') and r.state ->> 'deleted_at' is null and 1 < row_number() over (
        partition by r.subject, coalesce(r.state -> 'name', r.state - '{id,enabled,rewrite_key,declared_at}'::text[]) order by r.state -> 'id' desc) as replaced
    from (select f.subject, f.state from folded f union all select 'channels', a.state from added a) r
), paged as (
    select j.subject, row_number() over (partition by j.subject) / 1000 as page,
           case when j.replaced then j.state || jsonb_build_object('deleted_at', clock_timestamp()) else j.state end as state
    from judged j
    where j.subject = 'channels' or not j.replaced and (j.subject = 'relays' or not exists (
        select from judged c
        where c.subject = 'channels' and c.replaced and c.state -> 'id' in (j.state -> 'channel_id', j.state -> 'source_id', j.state -> 'target_id')))
), written as (
    select leat_core.append('catalog.snapshot', null, 'leat', null, jsonb_build_object('version', 1, 'as_of', $1::bigint - 1, 'table', p.subject,
        'last_channel', (select max(c.id) from channels c), 'rows', jsonb_agg(p.state)))
    from paged p
    group by p.subject, p.page
)
select (select string_agg(format('%s (%s)', a.name, a.kind), ', ' order by a.name) from added a where not a.state ? 'deleted_at'), count(*)
from written`

const catalogKnownSQL = `-- archive.catalogKnown
select leat_core.catalog_known()`

// prepareGaps drops the empty partitions of the gaps before the restore point, and makes up for lost declarations.
func (r *Restore) prepareGaps(ctx context.Context, tx pgx.Tx) error {
	gaps := r.gapsBeforeRestorePoint()
	for _, gap := range gaps {
		rows, _ := tx.Query(ctx, gapPartitionsSQL, gap[0], gap[1])
		drops, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if err == nil {
			_, err = tx.Exec(ctx, strings.Join(drops, ";"))
		}
		if err != nil {
			return err
		}
		r.notef("Positions %d to %d are missing from the log.", gap[0], gap[1])
	}
	if len(gaps) > 0 && r.damagedFiles.Err() != nil {
		r.notef("What happened there is undone: messages are lost or delivered again, and deleted users and channels may be back. " +
			"Check permissions, links, policies and replication points.")
	}
	var (
		known    bool
		inferred *string
	)
	if err := tx.QueryRow(ctx, catalogKnownSQL).Scan(&known); err != nil || known || len(r.gaps) == 0 {
		return err
	}
	err := tx.QueryRow(ctx, patchCatalogSQL, r.inferredChannelArgs(r.result.To+1)...).Scan(&inferred, nil)
	if inferred != nil {
		r.notef("These channels were inferred from their events, and have default policies: %s.", *inferred)
	}
	return err
}

// gapsBeforeRestorePoint returns the gaps that begin before the restore point.
func (r *Restore) gapsBeforeRestorePoint() [][2]domain.Position {
	return slices.DeleteFunc(slices.Clone(r.gaps), func(gap [2]domain.Position) bool { return gap[0] > r.result.To })
}

// purgeOrphansSQL removes the copies whose payloads were in a gap from their queues, which could never deliver them.
const purgeOrphansSQL = `-- archive.purgeOrphans
select leat_core.purge_erased(array(
    select distinct o.id
    from leat.events e, unnest(e.origin_ids) o (id), (select range_agg(int8range(g.low, g.high, '[]')) from leat.log_gaps g) g (positions)
    where e.kind = 'message.copied' and g.positions @> o.id), 'leat', 'lost')`

const setLogBeginSQL = `-- archive.setLogBegin
update leat.log_begin set first_position = $1`

// advanceStreamsSQL moves the end of a stream past the messages that its points have committed, if those were its last
// ones and are in a gap. Otherwise new messages would get their offsets, and the points would skip them.
const advanceStreamsSQL = `-- archive.advanceStreams
update leat.stream_heads h
set next_offset = p.next_offset
from (select t.channel_id, max(t.next_offset) as next_offset from leat.point_cursors t group by 1) p
where p.channel_id = h.channel_id and p.next_offset > h.next_offset`

// lossesSQL tells the operator what the gaps have cost. $1 is the last position of the archive.
const lossesSQL = `-- archive.losses
select 'These streams have lost messages, and now begin after the gap: ' || string_agg(format('%s at offset %s', c.name, s.first_offset), ', ' order by c.name) || '.'
from leat.streams s
join leat.channels c on c.id = s.channel_id
where c.id in (select e.channel_id from leat_core.rare_log('{stream.trimmed}', $1) e where e.data ? 'goneFrom')
having count(*) > 0
union all
select format('Entities in %s that lack a version, and fail to update with history_trimmed: %s. '
    || 'Any whose last messages were in the gap cannot be recognized, and are back at an earlier version.',
    c.name, (select count(distinct k.routing_key) from leat.stream_keys k where k.channel_id = c.id and k.message_id = 0))
from leat.channels c
where c.versioned and c.deleted_at is null
union all
select 'The log has a new ID, because only the damaged files had the old one. Inboxes take redelivered messages for new ones.'
from leat.log_gaps g
where g.low = 1 and not exists (select from leat_core.recorded_identity())`

// finishGaps makes the rebuilt queues and streams show the gaps. It returns the gaps for the log.restored event, or nil.
func (r *Restore) finishGaps(ctx context.Context, tx pgx.Tx) ([]byte, error) {
	if r.result.Missing = r.gapsBeforeRestorePoint(); len(r.result.Missing) == 0 {
		return nil, nil
	}
	var purged int64
	batch := &pgx.Batch{}
	batch.Queue(setLogBeginSQL, 1) // for these statements, leat.log_gaps has to include gaps among the events that retention has kept
	batch.Queue(purgeOrphansSQL).QueryRow(func(row pgx.Row) error { return row.Scan(&purged) })
	batch.Queue(advanceStreamsSQL)
	batch.Queue(`select leat_core.trim_gaps(), leat_core.mark_all_lost_versions()`)
	batch.Queue(setLogBeginSQL, r.result.From)
	batch.Queue(lossesSQL, r.manifest.Last()).Query(func(rows pgx.Rows) (err error) {
		r.result.Notes, err = pgx.AppendRows(r.result.Notes, rows, pgx.RowTo[string])
		return err
	})
	err := tx.SendBatch(ctx, batch).Close()
	if purged > 0 {
		r.notef("%d copies of missing messages were removed from their queues.", purged)
	}
	return wire.MustAppend(nil, r.result.Missing), err
}
