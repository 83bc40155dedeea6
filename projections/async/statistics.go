package async

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// Statistics counts the events of each channel in each minute, and the messages that queues
// have at its end. It also stores sketches of the latencies of messages, and the totals of each channel.
type Statistics struct{}

// Name is "statistics".
func (Statistics) Name() string { return "statistics" }

// Version implements Projection.
func (Statistics) Version() int { return 1 }

// Apply reads the events and the rows that they change, computes the new rows in memory,
// and writes them. This takes three round trips, and up to two more for exchanges.
func (Statistics) Apply(ctx context.Context, tx pgx.Tx, r Range) error {
	log, err := r.readEvents(ctx, tx)
	if err != nil {
		return err
	}
	if len(log.publishes) == 0 && len(log.otherEvents) == 0 {
		return nil
	}
	unroutable, err := r.unroutableMessages(ctx, tx, log.publishes)
	if err != nil {
		return err
	}
	f := newStatsAccumulator(log.publishes, log.otherEvents)
	f.countUnroutable(unroutable)
	if err := f.load(ctx, tx, r.Generation); err != nil {
		return err
	}
	if err := f.applyEvents(log.publishes, log.otherEvents); err != nil {
		return err
	}
	return f.save(ctx, tx, r.Generation)
}

const inheritMinutesSQL = `-- async.inheritMinutes
select leat_core.inherit_minutes($1, $2)`

// inherit takes over the minutes whose events retention has dropped, and that it has not rolled up yet.
func (Statistics) inherit(ctx context.Context, tx pgx.Tx, retired, generation int) error {
	_, err := tx.Exec(ctx, inheritMinutesSQL, retired, generation)
	return err
}

const (
	dropMinutesSQL = `-- async.dropMinutes
delete from leat.channel_minutes m
where m.ctid = any (array(
    select x.ctid
    from leat.channel_minutes x
    where x.generation = $1
    limit 10000))`
	dropDepthsSQL = `-- async.dropDepths
delete from leat.queue_depths d
where d.ctid = any (array(
    select x.ctid
    from leat.queue_depths x
    where x.generation = $1
    limit 10000))`
	dropTotalsSQL = `-- async.dropTotals
delete from leat.channel_totals t
where t.ctid = any (array(
    select x.ctid
    from leat.channel_totals x
    where x.generation = $1
    limit 10000))`
	dropPendingSQL = `-- async.dropPending
delete from leat.pending_messages m
where m.ctid = any (array(
    select x.ctid
    from leat.pending_messages x
    where x.generation = $1
    limit 10000))`
)

// Drop removes rows of a generation.
func (Statistics) Drop(ctx context.Context, tx pgx.Tx, generation int) (removed int64, err error) {
	return dropGenerationRows(ctx, tx, generation, dropMinutesSQL, dropDepthsSQL, dropTotalsSQL, dropPendingSQL)
}

func dropGenerationRows(ctx context.Context, tx pgx.Tx, generation int, statements ...string) (removed int64, err error) {
	for _, sql := range statements {
		tag, err := tx.Exec(ctx, sql, generation)
		if err != nil {
			return 0, err
		}
		removed += tag.RowsAffected()
	}
	return removed, nil
}
