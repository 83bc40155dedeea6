package catalog

import (
	"cmp"
	"context"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// RelaySpec declares a relay. A relay publishes each row of a table of Watermill's SQL
// publisher to a channel, exactly once.
type RelaySpec struct {
	Name     string
	Schema   string        // the table's schema; default: found on the broker's search path, else public
	Table    string        // watermill_<topic>, unless the publisher uses another name
	Channel  string        // must exist
	Key      string        // name of the Watermill metadata field to use as the routing key; default: none
	Remove   bool          // delete published rows
	Every    time.Duration // polling interval; default 1 s
	Earliest bool          // begin at the first row, even if Watermill's SQL subscribers have acked it
	Latest   bool          // skip rows that are in the table already
	Acked    bool          // skip rows that Watermill's SQL subscribers have acked
}

// RelayEvery is the default time between two reads of a table.
const RelayEvery = time.Second

// Minimum and maximum polling interval of a relay.
const (
	minRelayInterval  = 10 * time.Millisecond
	maxRelayInterval  = time.Hour
	maxRelayNameBytes = 200 // in bytes; leaves room for the prefix that the log adds
)

// tableSchemaSQL looks for a table in the search path that the session began with, because package pgsession may have
// replaced that path.
const tableSchemaSQL = `-- commands.tableSchema
select coalesce((
    select n.nspname
    from pg_settings s
    cross join regexp_matches(s.reset_val, '"((?:[^"]|"")*)"|([^\s,]+)', 'g') with ordinality m (name, place)
    cross join lateral (select coalesce(replace(m.name[1], '""', '"'), lower(m.name[2]))) path (name)
    join pg_namespace n on n.nspname = case path.name when '$user' then current_user::text else path.name end
    join pg_class c on c.relnamespace = n.oid and c.relname = $1::text::name
    where s.name = 'search_path' and has_schema_privilege(n.oid, 'usage')
    order by m.place
    limit 1
), 'public')`

// DeclareRelay creates a relay, and is idempotent. If the relay exists with other settings, the error is
// relay_conflict. It waits for transactions that write to the table, and returns busy if they take too long. A new
// relay on a table whose rows Watermill's SQL subscribers have acked needs Earliest, Latest or Acked.
func (d Declarations) DeclareRelay(ctx context.Context, actor string, spec RelaySpec) (created bool, err error) {
	spec.Every = cmp.Or(spec.Every, RelayEvery)
	var f check.Faults
	f.Name("name", spec.Name)
	f.Text(-1, "name", spec.Name, maxRelayNameBytes)
	f.Text(-1, "schema", spec.Schema, check.MaxLabel)
	f.Text(-1, "table", spec.Table, check.MaxLabel)
	f.Name("channel", spec.Channel)
	f.Text(-1, "key", spec.Key, check.MaxLabel)
	if spec.Table == "" {
		f.Invalid(-1, "table", "is missing")
	}
	if spec.Every < minRelayInterval || spec.Every > maxRelayInterval {
		f.Invalid(-1, "every", "must be 10ms to 1h")
	}
	if spec.Schema == "" && f.Err() == nil {
		if err := stmt.QueryRow(ctx, d.db, tableSchemaSQL, []any{spec.Table}, &spec.Schema); err != nil {
			return false, err
		}
	}
	var latest *bool
	if spec.Earliest || spec.Latest || spec.Acked {
		latest = &spec.Latest
	}
	r, err := firstResult(d.applyChanges(ctx, &f, actor, changeRequest{
		"op": "declare_relay", "name": spec.Name, "schema": spec.Schema, "table": spec.Table, "channel": spec.Channel, "key": spec.Key,
		"remove": spec.Remove, "every": intervalOrNull(spec.Every), "latest": latest, "acked": spec.Acked,
	}))
	return r.Created, err
}

// DeleteRelay deletes a relay and its position. The table and the channel stay as they are.
func (d Declarations) DeleteRelay(ctx context.Context, actor, name string) error {
	var f check.Faults
	f.Name("name", name)
	_, err := d.applyChanges(ctx, &f, actor, objectChange{op: "delete_relay", name: name, notFoundCode: domain.RelayNotFound})
	return err
}

// SkipRelay skips the next row, which must have this offset. Use it to resume a relay that has stopped at a row that
// the channel rejects. A relay that deletes rows deletes this row too.
func (d Declarations) SkipRelay(ctx context.Context, actor, name string, offset int64) error {
	_, err := d.Change(ctx, actor, objectChange{op: "skip_relay", name: name, notFoundCode: domain.RelayNotFound, offsetToSkip: offset})
	return err
}
