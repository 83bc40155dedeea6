package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// Archive is the state of continuous archiving.
type Archive struct {
	Location string
	Interval time.Duration   // how long an event waits for its file at most
	To       domain.Position // the archive has the log up to here
	Files    int
	Lag      time.Duration // age of the oldest unarchived event, ignoring log.sealed and log.archived
	Erasures int           // erasures not yet applied to the archive
	// LastErasureEnd is the highest log position covered by any erasure not yet applied to the archive.
	LastErasureEnd domain.Position
	Failure        string // error of the archiver's last run
	Due            bool   // an archiver run is due
	Behind         bool   // new events are due to be archived, which is one reason for that

	NeedsTakeover bool   // the database is a copy, and only reads the archive
	DamagedFiles  int    // files that are missing or differ from the manifest
	FirstDamaged  string // the name of the oldest damaged file
}

// archiveStatusSQL reads the state of archiving. An archiver run is due
//   - when an event has waited for the archive interval. For a new archive, the interval is shortened to one second
//     per file written so far, so that problems show up at once. An event from the future, dated by a clock that was
//     ahead, may have waited for any time;
//   - when a million positions are unarchived, or a log partition has ended, which retention may be waiting to drop;
//   - after an erasure or a change of access, which a takeover has to find there, and after a run that did not finish.
//
// Events behind an open transaction count for the lag, but make no run due, because it could not archive them.
const archiveStatusSQL = `-- queries.Archive
with lagging as materialized (
    select a.*, s.settled, clock_timestamp() - leat_core.first_to_seal(a.archived_to + 1, s.settled) as lag
    from leat.archiver a, lateral (select leat_core.settled_position() as settled where a.singleton offset 0) s
)
select a.location,
       a.every,
       a.archived_to,
       a.files,
       greatest(coalesce(a.lag, (
           select clock_timestamp() - leat_core.first_to_seal(greatest(a.archived_to, a.settled) + 1, s.last_value)
           from leat.position_seq s
           where s.last_value > a.settled)), '0'),
       (select count(*) from leat.archive_erasures),
       (select coalesce(max(x.last_position), 0) from leat.archive_erasures x),
       a.failure,
       a.unfinished or a.failure <> ''
           or exists (select from leat.archive_erasures x where leat_core.erasure_is_due(x.due_at))
           or a.lag is not null and a.erased_to > a.archived_to -- the files have an erasure, but lack its event, which verification needs
           or b.behind,
       b.behind,
       a.needs_takeover -- only a broker with --archive sets this
           or a.failure = '' and a.archived_to > 0 and exists (select from leat.home h where h.copied > greatest(a.owned_since, a.archived_to)),
       cardinality(a.damaged),
       coalesce(a.damaged[1], '')
from lagging a, lateral (
    select a.lag is not null and (a.lag >= least(a.every, make_interval(secs => a.files)) or a.lag < '0'
               or a.settled - a.archived_to >= 1000000
               or leat_core.may_revoke_access(a.archived_to, a.settled))
           or exists (
               select from (select c.low, c.high from leat.closed_partitions c union all select o.low, o.high from leat_core.open_partitions() o) p
               where p.high > a.archived_to + 1
                 and case when p.high between a.archived_to + 2 and a.settled + 1 then leat_core.first_to_seal(p.low, p.high - 1) is not null end) as behind
    offset 0
) b`

// Archive returns the state of continuous archiving, or nil if it is off.
func (q *Queries) Archive(ctx context.Context) (*Archive, error) {
	found, err := stmt.Collect(ctx, q.pool, pgx.RowToAddrOfStructByPos[Archive], archiveStatusSQL)
	if err != nil || len(found) == 0 {
		return nil, stmt.Wrap(err, "read the state of the archive")
	}
	return found[0], nil
}
