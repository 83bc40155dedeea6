package queries

import (
	"context"
	"encoding/json"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/stmt"
)

// Declared is everything that a configuration can declare.
type Declared struct {
	Channels  []Channel
	New       []Channel // the default settings of each queue mode, of streams and of exchanges, with and without AMQP attributes
	Links     []Link
	Relays    []DeclaredRelay
	Mirrors   []Mirror
	Schedules []Schedule
	Users     []User
	Applied   *Configuration // nil if none was applied
	VHosts    []VHost
	Points    []spec.PointSettings
}

// DeclaredRelay has the settings of a relay.
type DeclaredRelay struct {
	Name    string
	Schema  string
	Table   string
	Channel string
	Key     string
	Remove  bool
	Every   time.Duration
}

// Configuration is the configuration that was applied last.
type Configuration struct {
	Position domain.Position // position of the config.applied event
	At       time.Time
	Actor    string
	Data     json.RawMessage // the data that was passed to NoteConfiguration
}

const declaredChannelsSQL = `-- queries.declaredChannels
select ` + channelColumnsSQL + `
from (
    select * from leat.channels c where c.deleted_at is null
    union all
    select n.*
    from (values ('queue', 'standard'), ('queue', 'fifo'), ('stream', 'stream'), ('exchange', '')) k (kind, mode)
    cross join (values ('{}'::jsonb), ('{"amqp": {}}')) a (attributes)
    cross join lateral leat_core.new_channel('', k.kind, k.mode, a.attributes || '{"id": 0, "epoch": 0, "declared_at": "epoch"}') n
) c
left join leat.channels d on d.id = c.dead_letter_to
order by c.name, c.kind, c.mode`

const declaredLinksSQL = `-- queries.declaredLinks` + linkColumns + `
order by l.id`

const declaredRelaysSQL = `-- queries.declaredRelays
select r.name,
       (parse_ident(r.source))[1],
       (parse_ident(r.source))[2],
       c.name,
       r.key,
       r.remove,
       r.every
from leat.relays r
join leat.channels c on c.id = r.channel_id
order by r.name`

const configurationSQL = `-- queries.configuration
select c.position,
       c.applied_at,
       coalesce(c.actor, ''),
       c.data
from leat.configuration c`

const hasConfigurationSQL = `-- queries.Configured
select exists (select from leat.configuration)`

// Configured reports whether a configuration was ever applied.
func (q *Queries) Configured(ctx context.Context) (yes bool, err error) {
	err = q.pool.QueryRow(ctx, hasConfigurationSQL).Scan(&yes)
	return yes, stmt.Wrap(err, "look for a configuration")
}

const managedChannelsSQL = `-- queries.ManagedChannels
select k.name
from leat.configuration c
cross join jsonb_object_keys(c.data #> '{configuration,channels}') k (name)
where k.name in (select unnest($1::text[]))
order by k.name`

// ManagedChannels returns those of the channels that the last applied configuration lists.
func (q *Queries) ManagedChannels(ctx context.Context, channels []string) ([]string, error) {
	managed, err := stmt.Collect(ctx, q.pool, pgx.RowTo[string], managedChannelsSQL, channels)
	return managed, stmt.Wrap(err, "look for channels in the configuration")
}

// Declared reads everything that is declared. It works without the queue views.
func (q *Queries) Declared(ctx context.Context) (d Declared, err error) {
	err = pgx.BeginTxFunc(ctx, q.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		d, err = declaredIn(ctx, tx)
		return err
	})
	return d, stmt.Wrap(err, "read what is declared")
}

// declaredIn reads everything that is declared, as the given transaction sees it.
func declaredIn(ctx context.Context, tx pgx.Tx) (d Declared, err error) {
	if d.Channels, err = stmt.Collect(ctx, tx, scanDeclaredChannel, declaredChannelsSQL); err != nil {
		return d, err
	}
	for len(d.Channels) > 0 && d.Channels[0].Name == "" {
		d.New = append(d.New, d.Channels[0])
		d.Channels = d.Channels[1:]
	}
	if d.Links, err = stmt.Collect(ctx, tx, scanLink, declaredLinksSQL); err != nil {
		return d, err
	}
	if d.Relays, err = stmt.Collect(ctx, tx, pgx.RowToStructByPos[DeclaredRelay], declaredRelaysSQL); err != nil {
		return d, err
	}
	if d.Mirrors, err = stmt.Collect(ctx, tx, pgx.RowToStructByPos[Mirror], mirrorsSQL); err != nil {
		return d, err
	}
	if d.Schedules, err = stmt.Collect(ctx, tx, scanSchedule, schedulesSQL); err != nil {
		return d, err
	}
	if d.Users, err = stmt.Collect(ctx, tx, pgx.RowToStructByPos[User], usersSQL, nil); err != nil {
		return d, err
	}
	if d.VHosts, err = stmt.Collect(ctx, tx, scanVHost, vhostsSQL); err != nil {
		return d, err
	}
	if past, ok := tx.(catalogAsOfTx); ok {
		d.Points, err = stmt.Collect(ctx, tx, scanDeclaredPoint, declaredPointsAsOfSQL, past.position, past.archived)
	} else {
		d.Points, err = stmt.Collect(ctx, tx, scanDeclaredPoint, declaredPointsSQL)
	}
	if err != nil {
		return d, err
	}
	applied, err := stmt.Collect(ctx, tx, pgx.RowToAddrOfStructByPos[Configuration], configurationSQL)
	if len(applied) > 0 {
		d.Applied = applied[0]
	}
	return d, err
}

func scanDeclaredChannel(row pgx.CollectableRow) (c Channel, err error) {
	err = row.Scan(c.channelScanTargets()...)
	return c, err
}
