package commands

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// eraseFindings accumulates what an erasure's transactions have found, for the final report of where data may remain.
type eraseFindings struct {
	fieldsKeptInHashes []string // names of the fields that old log seals (integrity hashes) retain
	hasUnsaltedHashes  bool
	scheduleNames      []string
	channels           []domain.ChannelID
	editedPositions    []domain.Position
	firstOffsets       map[domain.ChannelID]int64 // by stream: the offset of its first erased message
}

func (f *eraseFindings) addPage(p *erasurePage) {
	_, channels, _ := p.messageAndChannelIDs()
	f.fieldsKeptInHashes = union(f.fieldsKeptInHashes, p.plan.Sealed)
	f.scheduleNames = union(f.scheduleNames, p.plan.Live)
	f.channels = union(f.channels, channels)
	f.hasUnsaltedHashes = f.hasUnsaltedHashes || p.hasUnsaltedHashes
	f.editedPositions = append(f.editedPositions, p.editedPositions()...)
	for _, m := range p.subject.Messages() {
		stream := parseChannelID(m.Channel)
		if first, known := f.firstOffsets[stream]; m.Offset >= 0 && (!known || m.Offset < first) {
			f.firstOffsets[stream] = m.Offset
		}
	}
	if p.job.residues != nil { // a key may have been in a read model alone, whose range begins at 0
		f.editedPositions = append(f.editedPositions, 0)
	}
}

func union[T cmp.Ordered](a, b []T) []T {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

const (
	tablesToAnalyzeSQL = `-- commands.tablesToAnalyze
select s.name, coalesce(s.low, 0), coalesce(s.high, 9223372036854775807) from leat_core.sampled_tables() s order by s.name`

	refreshPlannerStatsSQL = `-- commands.refreshPlannerStats
select leat_core.resample($1)`
)

// refreshPlannerStats refreshes the planner statistics of the read models and of the edited log partitions, because their sampled
// column values may include erased data.
func (j *eraseJob) refreshPlannerStats(ctx context.Context) error {
	rows, _ := j.env.Pool.Query(ctx, tablesToAnalyzeSQL)
	tables, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct {
		Name string
		logWindow
	}])
	if err != nil {
		return eventstore.FromPg(err)
	}
	slices.Sort(j.editedPositions)
	for _, t := range tables {
		if i, _ := slices.BinarySearch(j.editedPositions, t.Low); i == len(j.editedPositions) || j.editedPositions[i] >= t.High {
			continue
		}
		if err := stmt.Run(ctx, j.env.Pool, stmt.NoRow(refreshPlannerStatsSQL, t.Name)); err != nil {
			return err
		}
		_ = j.reportProgress(ctx) // ignore shutdown: a retry would not know which tables still need resampling
	}
	return nil
}

// remainingDataSQL lists the places that may still hold erased data: messages of the channels $1 (null: any channel), or the
// routing key $2. Deleted mirrors count too, because their copies stay at the target. $3 is true if the erasure cannot
// tell whether failure records of messages dropped by retention match its selection; any such records are then reported
// too. $4 and $5 are streams, and the offsets of their first erased messages.
const remainingDataSQL = `-- commands.remainingData
select 'declaration', d.name, format('%s has the routing key, and declarations are not erased.', d.what)
from (
    select c.name, format('The name or the policy of channel %s', to_json(c.name)) from leat.channels c where $2 in (c.name, c.dead_letter_key)
    union
    select l.id, 'Link ' || l.id
    from (
        select l.id::text, l.pattern, l.rewrite_key from leat.links l
        union all
        select e.data ->> 'id', e.data ->> 'pattern', e.data ->> 'rewrite_key'
        from leat_core.rare_log('{link.declared,link.altered}') e
        where $2 is not null
    ) l
    where $2 in (l.pattern, l.rewrite_key)
    union
    select r.id::text, 'The pattern of republish ' || r.id from leat.republishes r where r.pattern = $2
) d (name, what)
union
select 'mirror', m.name, format('Mirror %s may have copied the messages to %s. Delete them there.', to_json(m.name), m.target)
from (
    select m.name, m.target, m.channel_id from leat.mirrors m
    union
    select e.data ->> 'mirror', e.data ->> 'target', e.channel_id from leat_core.rare_log('{mirror.declared}') e
) m
where coalesce(m.channel_id = any ($1), true)
union
select 'relay', r.name, format('Relay %s leaves its rows in the table %s. Delete them there.', to_json(r.name), r.source)
from leat.relays r
join leat.channels c on c.id = r.channel_id -- a relay publishes by name, so also to a later channel of that name
where not r.remove and ($1 is null or c.name in (select erased.name from leat.channels erased where erased.id = any ($1)))
union
select 'point', c.name || '/' || p.name,
    format('Point %s of stream %s has passed erased messages. Delete what its readers have stored of them.', to_json(p.name), to_json(c.name))
from unnest($4::integer[], $5::bigint[]) s (id, first_offset)
join leat.channels c on c.id = s.id and c.deleted_at is null
join leat.point_cursors p on p.channel_id = s.id and p.next_offset > s.first_offset
union
select 'archive', '', 'The log has an archive. The next leat archive erases the messages there. A single export needs leat erase --archive, which also finds those that the log has dropped.'
where exists (select from leat_core.log_notes('log.archived', 0, 1))
union
select 'statistics', 'failures',
    'leat failures has keys and reasons of messages that the log has dropped. Erase by routing key, or run leat projection rebuild failures --force.'
where $3 and exists (select from leat.log_begin b, leat_core.next_event(b.first_position) e, leat.failing_keys k where k.first_at < e.at)`

// finish clears the reports of outboxes and the planner statistics of erased data, and reports where it may remain.
func (j *eraseJob) finish(ctx context.Context) (*Remains, error) {
	if err := eventstore.New(j.env.Pool).ForgetOutboxErrors(ctx); err != nil {
		return nil, err
	}
	if err := j.refreshPlannerStats(ctx); err != nil {
		return nil, err
	}
	var places []Remnant
	for _, field := range j.fieldsKeptInHashes {
		places = append(places, Remnant{"seal", field, fmt.Sprintf("Some %s cannot be erased, because a seal of an earlier release covers them.", field)})
	}
	if j.hasUnsaltedHashes {
		places = append(places, Remnant{"seal", "digests", "A seal of an earlier release needs the digests of some payloads and headers, which can confirm a guess of them."})
	}
	for _, name := range j.scheduleNames {
		places = append(places, Remnant{"schedule", name, fmt.Sprintf("Schedule %q still has the message. Delete or change it, and erase again.", name)})
	}
	others, err := j.findRemainingData(ctx)
	if err == nil {
		others, err = j.startArchiveErasure(ctx, others)
	}
	if err != nil {
		return nil, err
	}
	places = append(places, others...)
	return &Remains{append(places, Remnant{
		Kind: "backup", Detail: "Backups, archived WAL and copies of archives keep the data until you delete them.",
	})}, nil
}

func (j *eraseJob) findRemainingData(ctx context.Context) ([]Remnant, error) {
	unnamed := j.IDs == nil && (j.selection.Headers != nil || *j.RoutingKey == "")
	var (
		streams []domain.ChannelID
		offsets []int64
	)
	for stream, offset := range j.firstOffsets {
		streams, offsets = append(streams, stream), append(offsets, offset)
	}
	// If no messages were found, j.channels is nil and all channels are checked: an earlier attempt may have erased
	// them in any channel.
	rows, _ := j.env.Pool.Query(ctx, remainingDataSQL, pgx.QueryExecModeCacheDescribe, j.channels, j.RoutingKey, unnamed, streams, offsets)
	places, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Remnant])
	if err != nil {
		return nil, eventstore.FromPg(err)
	}
	outboxes, err := eventstore.New(j.env.Pool).Outboxes(ctx)
	if err != nil {
		return nil, err
	}
	for _, o := range outboxes {
		places = append(places, outboxRemnant(&o))
	}
	slices.SortFunc(places, func(a, b Remnant) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Detail, b.Detail))
	})
	return places, nil
}

// outboxRemnant also names an outbox that was empty at its last report, because a row may have been written since.
func outboxRemnant(o *eventstore.Outbox) Remnant {
	known := "it has never reported"
	if o.ReportedAt != nil {
		known = fmt.Sprintf("it had %d at its last report, %s ago", o.Report.Waiting+o.Report.SetAside, max(0, o.Now.Sub(*o.ReportedAt)).Round(time.Second))
	}
	return Remnant{"outbox", o.Name, fmt.Sprintf(
		"Outbox %q may have rows with the data, which would arrive later: %s. Erase again once leat outbox status shows none from before now.", o.Name, known)}
}
