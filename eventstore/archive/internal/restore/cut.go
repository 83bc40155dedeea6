package restore

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

const positionAtTimeSQL = `-- archive.positionAtTime
select least(min(e.position) - 1, $2) from leat.events e where e.at > $1`

// commandBoundarySQL moves the position $1 back until it no longer splits the events of one command. A span [a,b) means that
// events a and b belong to the same command. $2 holds the manifest's spans around $1. The last three UNION branches
// infer spans from the events where none are recorded: if $3 is true, or for events before a restore. Inferred spans
// also replace any recorded span from an edited event to its erasure, which earlier releases mistook for one command.
const commandBoundarySQL = `-- archive.commandBoundary
with recorded (span) as (
    select unnest(m::int8multirange) from unnest($2::text[]) m
), mistaken as materialized (
    select r.span from recorded r
    where r.span @> $1::bigint and exists (select from leat_core.edited_events(lower(r.span)) d where r.span @> d.position and d.erasure <= upper(r.span))
), near as materialized (
    select e.position, e.at, e.kind, e.channel_id, e.actor, e.data ->> 'cause' as cause,
           case when e.kind = 'message.routed' then (e.data -> 'to' ->> -1)::bigint end as last_copy
    from (
        (select * from leat.events e where e.position <= $1 order by e.position desc limit 30000)
        union all
        (select * from leat.events e where e.position > $1 order by e.position limit 30000)
    ) e
    where e.kind <> 'log.sealed' and (e.kind = 'message.purged' and e.data ->> 'reason' = 'erased') is not true
), inferred as materialized (
    select n.*, lag(n.position) over w as previous, n.at - lag(n.at) over w as pause, lag(n.kind) over w as previous_kind
    from near n
    where $3 or exists (select from mistaken) or exists (
        select from leat.events e where e.channel_id is null and e.message_ids is not null and e.kind = 'log.restored' and e.position > $1)
    window w as (partition by n.channel_id, n.actor order by n.position)
), spans (span) as (
    (select r.span from recorded r except select m.span from mistaken m)
    union all
    select int8range(min(n.position), greatest(max(n.position), max(n.last_copy))) from near n group by n.at
    union all -- keep together a published batch whose rows each have their own timestamp
    select int8range(i.previous, i.position) from inferred i
    where i.kind = 'message.published' and i.previous_kind = i.kind and i.pause < '500 microseconds'
    union all -- keep a dead letter together with its copy in another channel
    select int8range(i.previous, i.position) from inferred i
    where i.previous is not null and (i.kind = 'message.redriven' or (i.kind = 'message.routed' and i.cause = 'dead_letter'))
    union all -- keep a republished page together with its progress event
    select int8range(i.previous, i.position) from inferred i
    where i.kind in ('republish.advanced', 'republish.finished') and i.previous_kind = 'message.copied'
)
select coalesce((select lower(s) - 1 from unnest((select range_agg(span) from spans)) s where s @> $1::bigint), $1)`

// truncateLogSQL deletes the events after the restore point, except those that describe earlier events, so that an erasure is
// never undone.
const truncateLogSQL = `-- archive.truncateLog
delete from leat.events e
where e.position > $1 and e.position <= $2
  and case
      when e.kind in ('log.sealed', 'log.dropped') then (e.data ->> 'to')::bigint
      when e.kind = 'catalog.snapshot' then (e.data ->> 'as_of')::bigint
      when e.kind = 'message.erased' then e.message_ids[1]
      when e.kind = 'stream.indexed' and e.data ? 'erasedVersion' then (e.data ->> 'message')::bigint
      when e.kind = 'log.resealed' then 0
      else e.position
  end > $1`

const anyEventSQL = `-- archive.anyEvent
select exists (select from leat.events e where e.position <= $1)`

// truncateLog truncates the restored log at the requested position or time, moving back if necessary so that no command's
// events are split. This also applies at the end of the archive, which may fall in the middle of a command.
func (r *Restore) truncateLog(ctx context.Context, tx pgx.Tx) error {
	end := r.manifest.Last()
	wanted := min(cmp.Or(r.config.Until, end), end)
	if !r.config.UntilTime.IsZero() {
		if err := tx.QueryRow(ctx, positionAtTimeSQL, r.config.UntilTime, wanted).Scan(&wanted); err != nil {
			return err
		}
	}
	last := wanted
	inferred := false
	for tried := last + 1; last < tried; {
		tried = last
		spans, known, err := r.manifest.Stored().TransactionsAt(r.dir, tried)
		if err != nil {
			return err
		}
		inferred = inferred || tried == wanted && !known
		if err := tx.QueryRow(ctx, commandBoundarySQL, tried, spans, inferred).Scan(&last); err != nil {
			return err
		}
	}
	var some bool
	if err := tx.QueryRow(ctx, anyEventSQL, last).Scan(&some); err != nil || !some {
		return cmp.Or(err, errors.New("the archive has no complete command up to that point: repeat with a later --until"))
	}
	if last < wanted {
		r.notef("A command continues after position %d, so the restore ends before it.", wanted)
	}
	if r.config.Until > end {
		r.notef("The archive ends at position %d, before the position that was asked for.", end)
	}
	if last < end {
		r.notef("The archive has later events than this log. Start a new archive.")
		if inferred {
			r.notef("An earlier release wrote this part of the archive, without transaction boundaries. They were inferred from the events.")
		}
	}
	r.result.To = last
	loaded, err := r.reserveUndoneVersions(ctx, tx)
	if err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, truncateLogSQL, last, loaded); err != nil {
		return err
	}
	return r.dropSegments(ctx, tx, last+1)
}

// recordLogBeginSQL records where the restored log begins if archiving started after retention had dropped events: at position
// $1, where the original log began at that time. If retention preserved some older events, the archive must include
// them; $2 says whether it does.
const recordLogBeginSQL = `-- archive.recordLogBegin
insert into leat.log_begin (first_position, event)
select $1::bigint, e.position
from leat.events e
where e.channel_id is null and e.message_ids is not null and e.kind = 'log.dropped' and (e.data ->> 'to')::bigint = $1::bigint - 1
  and case when $2 then e.position = $3 else not e.data ? 'kept' end
order by e.position
limit 1
returning event`

// inferredChannelsSQL lists the given channels, and infers their kinds from the events that mention them.
const inferredChannelsSQL = `
with named as (
    select u.name, case when u.id = 0 then (select e.channel_id from leat.events e where e.position = u.first) else u.id end as id
    from unnest($2::text[], $3::integer[], $4::bigint[]) u (name, id, first)
), used as (
    select e.channel_id as id, bool_or(e.kind = 'channel.declared') as declared, bool_or(e.kind = 'circuit.opened') as fifo,
           bool_or(e.stream_offset is not null or e.kind::text ~ '^(point|stream)') as stream,
           bool_or(e.data ?| '{keyVersion,keyVersions}') as versioned,
           bool_or(e.data ->> 'cause' = 'link') and not bool_or(e.kind in ('message.delivered', 'message.copied')) as exchange
    from leat.events e
    group by 1
), channels as (
    select n.id, n.name, case when u.stream then 'stream' when u.exchange then 'exchange' else 'queue' end as kind,
           case when u.stream then 'stream' when u.exchange then 'topic' when u.fifo then 'fifo' else 'standard' end as mode,
           coalesce(u.stream and u.versioned, false) as versioned
    from named n
    left join used u using (id)
    where n.id is not null
    union
    select t.id, 'dead-letters-' || t.id, 'queue', 'standard', false
    from leat.events e, cast(e.data ->> 'dead_letter_to' as integer) t (id)
    where e.kind in ('channel.declared', 'channel.altered') and t.id is not null
      and not exists (select from named n where n.id = t.id) and not exists (select from used u where u.id = t.id and u.declared)
)`

// inferCatalogSQL writes a catalog snapshot for a log in which an earlier release dropped channel declarations without
// leaving one.
const inferCatalogSQL = `-- archive.inferCatalog` + inferredChannelsSQL + `
select coalesce(string_agg(format('%s (%s)', c.name, c.kind), ', ' order by c.name), 'none'),
       leat_core.append('catalog.snapshot', null, 'leat', null, jsonb_build_object(
           'version', 1, 'as_of', $1::bigint - 1, 'table', 'channels', 'last_channel', max(c.id),
           'rows', coalesce(jsonb_agg(to_jsonb(c) || jsonb_build_object('epoch', 1, 'declared_at', f.at)), '[]')))
from channels c
cross join (select e.at from leat.events e order by e.position limit 1) f -- the log ID derives from this time, so all restores must agree`

const hasSnapshotSQL = `-- archive.hasSnapshot
select exists (
    select from leat.events e
    where e.kind = 'catalog.snapshot' and leat_core.is_rare(e.kind, e.data) and (e.data ->> 'as_of')::bigint >= $1::bigint - 1)`

// recordBaseState records the initial state for a restored log that does not begin at position 1.
func (r *Restore) recordBaseState(ctx context.Context, tx pgx.Tx) error {
	from := r.result.From
	if from == 1 {
		return nil
	}
	first := r.manifest.Files[0]
	var dropped domain.Position
	switch err := tx.QueryRow(ctx, recordLogBeginSQL, from, first.Kept(), first.Seal).Scan(&dropped); {
	case errors.Is(err, pgx.ErrNoRows):
		return errors.New("the archive lacks its first files, or the log.dropped event that describes the state before them")
	case err != nil:
		return err
	case r.result.To < dropped && (r.config.Until > 0 || !r.config.UntilTime.IsZero()):
		return fmt.Errorf("the archive was started after retention, and may lack messages of that time: the earliest --until is %d", dropped)
	}
	r.notef("The archive begins at position %d. Retention had dropped the earlier history.", from)
	var known bool
	if err := tx.QueryRow(ctx, hasSnapshotSQL, from).Scan(&known); err != nil || known || len(r.gaps) > 0 { // prepareGaps infers the catalog too
		return err
	}
	var list string
	if err := tx.QueryRow(ctx, inferCatalogSQL, r.inferredChannelArgs(from)...).Scan(&list, nil); err != nil {
		return err
	}
	r.notef("Channels, links, users, relays and schedules declared before position %d are missing. "+
		"These channels were inferred from their events, and have default policies: %s.", from, list)
	return nil
}

// inferredChannelArgs returns the parameters of inferredChannelsSQL, for a snapshot of the catalog before a position.
func (r *Restore) inferredChannelArgs(before domain.Position) []any {
	guessed := map[domain.ChannelID]bool{}
	for _, g := range r.guessedChannels {
		guessed[g.ID] = true
	}
	var (
		names  []string
		ids    []domain.ChannelID
		firsts []domain.Position
	)
	for _, c := range slices.Concat(r.survey.Channels, r.treeFileChannels) {
		if id := c.ID; c.Declared == 0 && (len(r.gaps) == 0 || c.First <= r.result.To) {
			if guessed[id] {
				id = 0 // treat a guessed channel ID as unknown, because verification may have corrected it
			}
			names = append(names, c.Name)
			ids = append(ids, id)
			firsts = append(firsts, c.First)
		}
	}
	return []any{before, names, ids, firsts}
}

const (
	setPseudonymKeySQL = `-- archive.setPseudonymKey
select set_config('leat.pseudonym_key', $1, true)`

	reserveUndoneVersionsSQL = `-- archive.reserveUndoneVersions
select (select max(e.position) from leat.events e), exists (select from leat_core.logged_spent(0)) or exists (
    select from leat.events e
    where e.channel_id is null and e.message_ids is not null and e.kind = 'log.dropped' and e.data -> 'spentVersions' <> '[]')
from leat_core.spend_undone($1)`
)

// reserveUndoneVersions prevents the reuse of key versions that were assigned after the restore point. It appends events to
// record that, and returns the last position before them.
func (r *Restore) reserveUndoneVersions(ctx context.Context, tx pgx.Tx) (loaded domain.Position, err error) {
	key := r.config.PseudonymKey
	pseudonyms := false
	batch := &pgx.Batch{}
	if key != nil {
		batch.Queue(setPseudonymKeySQL, hex.EncodeToString(key))
		batch.Queue(`refresh materialized view leat.pseudonym_key`)
	}
	batch.Queue(reserveUndoneVersionsSQL, r.result.To).QueryRow(func(row pgx.Row) error { return row.Scan(&loaded, &pseudonyms) })
	err = tx.SendBatch(ctx, batch).Close()
	if pseudonyms && key == nil {
		r.notef("Without --pseudonym-key, keys of versioned streams may get versions again that they had before an erasure or an earlier restore.")
	}
	return loaded, err
}
