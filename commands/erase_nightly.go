package commands

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// PendingArchive is a nightly archive with events that the log has dropped. An erasure is unfinished until the next leat archive
// has applied its selection there.
type PendingArchive struct {
	ID       string
	Location string
}

// enqueueNightlyErasuresSQL is enqueueArchiveErasureSQL for each nightly archive that has events which the log has dropped.
// For the others, the message.erased events say everything, so they need no selection, which is personal data.
const enqueueNightlyErasuresSQL = `-- commands.enqueueNightlyErasures
with early as (select array(select m.id from unnest($6::bigint[]) m (id), leat.log_begin b where m.id < b.first_position) as ids),
renewed as (
    update leat.nightly_erasures x
    set id = default, due_at = clock_timestamp() + $4::interval, selected = case when e.ids = '{}' then x.selected else x.selected || e.ids end
    from early e
    where x.id = any ($5::bigint[])
    returning x.id, x.archive
),
queued as (
    insert into leat.nightly_erasures (archive, selection, last_position, reason, due_at, selected)
    select a.id, $1::text::json, $2, $3, clock_timestamp() + $4::interval, e.ids
    from leat.nightly_archives a, leat.log_begin b, early e
    where a.archived_from < b.first_position and a.id not in (select r.archive from renewed r)
    for key share of a
    returning id
)
select array(select r.id from renewed r union all select q.id from queued q)`

// leavesSelection reports whether nightly archives need the erasure's selection. They find the IDs of messages in the log's
// message.erased events, which is also how leat archive records what it has found, without leaving another erasure behind.
func (j *eraseJob) leavesSelection() bool {
	return (j.IDs == nil || j.WithEffects) && !j.LogOnly && j.From <= j.result.End
}

// enqueueNightlyErasures keeps the erasure for the nightly archives, with the messages of a batch that is about to be erased.
// After the delay, it counts as finished in the log.
func (j *eraseJob) enqueueNightlyErasures(ctx context.Context, batch []domain.MessageID, delay time.Duration) error {
	if !j.leavesSelection() {
		return nil
	}
	args := []any{j.archiveSelection(), j.result.End, j.selection.Conceal(j.Reason), delay, j.nightlyRequestIDs, batch}
	return stmt.QueryRow(ctx, j.env.Pool, enqueueNightlyErasuresSQL, args, &j.nightlyRequestIDs)
}

// pendingArchivesSQL lists the archives that have the erasures $1, or in a dry run ($2) would get them. It also makes earlier,
// interrupted attempts at these erasures due.
const pendingArchivesSQL = `-- commands.pendingArchives
with own as (select x.id, x.archive, x.selection::text from leat.nightly_erasures x where x.id = any ($1::bigint[])),
released as (
    update leat.nightly_erasures x set due_at = clock_timestamp()
    from own
    where x.archive = own.archive and x.id < own.id and x.selection::text = own.selection and x.due_at > clock_timestamp()
)
select a.id, a.location
from leat.nightly_archives a, leat.log_begin b
where a.id in (select own.archive from own) or $2 and a.archived_from < b.first_position
order by a.location, a.id`

// leaveToNightlyArchives hands the finished erasure to the nightly archives, and names them in the result.
func (j *eraseJob) leaveToNightlyArchives(ctx context.Context) (err error) {
	if !j.DryRun {
		err = j.enqueueNightlyErasures(ctx, nil, 0)
	}
	if err != nil || !j.leavesSelection() {
		return err
	}
	rows, _ := j.env.Pool.Query(ctx, pendingArchivesSQL, j.nightlyRequestIDs, j.DryRun)
	if j.result.PendingArchives, err = pgx.CollectRows(rows, pgx.RowToStructByPos[PendingArchive]); err != nil || len(j.result.PendingArchives) == 0 {
		return eventstore.FromPg(err)
	}
	var places []Remnant
	for _, a := range j.result.PendingArchives {
		word := literal.ShellWord(a.Location)
		detail := fmt.Sprintf("The erasure is unfinished until the next leat archive --to %s, which also erases the messages that only that archive has.", word)
		if j.DryRun {
			detail = fmt.Sprintf("The erasure also reaches the messages that only %s has, at the next leat archive. leat erase --dry-run --archive %s counts them.", a.Location, word)
		}
		places = append(places, Remnant{"archive", a.Location, detail})
	}
	if j.result.Remains != nil {
		for _, place := range j.result.Remains.Places {
			if place.Kind == "archive" && place.Name == "" {
				place.Detail = "A single export needs leat erase --archive."
			}
			places = append(places, place)
		}
	}
	j.result.Remains = &Remains{places}
	return nil
}
