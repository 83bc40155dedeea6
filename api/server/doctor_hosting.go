package server

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"
)

const refusedSQL = `-- server.refused
select string_agg(f.feature, ' and ' order by f.feature) || ', so ' || f.loss
from (values
    ('pg_control_system', 'a dump that is restored on another server may pass for its original'),
    ('pg_current_wal_lsn', 'the lag of replication slots is unknown'),
    ('pg_walfile_name', 'a point-in-time recovery may pass for its original'),
    ('pg_last_xact_replay_timestamp', 'a promoted standby counts as restored even if it has lost nothing'),
    ('pg_last_wal_receive_lsn', 'a failover while no broker runs needs a takeover'),
    ('pg_stat_replication', 'standbys and replication slots are not checked'),
    ('pg_replication_slots', 'standbys and replication slots are not checked')
) f (feature, loss)
where leat_core.if_available(f.feature, 'refused'::text) = 'refused'
group by f.loss
order by 1`

// hosting says what is lost because the server refuses a function or a view. That is no fault, since the user of a hosted
// service cannot change it.
func (d *doctor) hosting(ctx context.Context) {
	rows, _ := d.pool.Query(ctx, refusedSQL) // CollectRows returns the error
	switch losses, err := pgx.CollectRows(rows, pgx.RowTo[string]); {
	case err != nil:
		d.wrong("hosting", "", "%v", err)
	case len(losses) > 0:
		d.ok("hosting", "the server refuses %s", strings.Join(losses, "; and "))
	}
}

// takeover says that the database is a copy. That is no fault in a drill: alerts report the mirrors and archives that wait.
func (d *doctor) takeover() {
	if which := d.state.Status.Copy; which != nil && which.NeedsTakeover {
		d.ok("copy", "this database is a copy, so the original's mirrors and archives wait; if it replaces the original, run leat archive --takeover")
	}
}
