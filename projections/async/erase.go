package async

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// The lock keeps the projection from concurrently counting the unerased version of an event.
const lockFailuresSQL = `-- async.lockFailures
select p.generation, p.position from leat.projections p where p.name = 'failures' order by p.generation for update`

// failureContributionSQL returns the contribution of the events $4 to the rows of leat.failing_keys.
const failureContributionSQL = `-- async.failureContribution
select c.channel_id, c.routing_key, c.reason, c.failures, c.dead, c.first_at, c.last_at, c.last_message
from (` + failingKeysHeadSQL + ` and e.position = any ($4)` + failingKeysTailSQL + `) c (` + failingKeysColumns + `)`

// otherContributionsSQL recomputes the given rows of leat.failing_keys from the log, leaving out the events at the positions in $4.
const otherContributionsSQL = `-- async.otherContributions
select c.channel_id, c.routing_key, c.reason, c.failures, c.dead, c.first_at, c.last_at, c.last_message
from (` + failingKeysChunkedHeadSQL + ` and e.channel_id = any ($5) and e.position <> all ($4)` + failingKeysTailSQL + `
) c (` + failingKeysColumns + `)
where (c.channel_id, c.routing_key, c.reason) in (select * from unnest($5::integer[], $6::text[], $7::text[]))`

const failingKeysColumns = `generation, channel_id, routing_key, reason, failures, dead, first_at, last_at, last_message`

// affectedFailingKeysSQL returns the rows of leat.failing_keys that an erasure affects: those listed in $5 to $7, plus those that
// match an erased message or key, whose events may no longer be in the log.
const affectedFailingKeysSQL = `-- async.affectedFailingKeys
select k.channel_id, k.routing_key, k.reason, k.failures + k.dead, true
from leat.failing_keys k
where k.generation = $1 and (k.last_message = any ($2) or (k.routing_key = $3 and coalesce(k.channel_id = any ($4), true)))
union all
select k.channel_id, k.routing_key, k.reason, k.failures + k.dead, false
from unnest($5::integer[], $6::text[], $7::text[]) u (channel_id, routing_key, reason)
join leat.failing_keys k on k.generation = $1 and (k.channel_id, k.routing_key, k.reason) = (u.channel_id, u.routing_key, u.reason)`

const deleteFailingKeysSQL = `-- async.deleteFailingKeys
delete from leat.failing_keys k
using unnest($2::integer[], $3::text[], $4::text[]) u (channel_id, routing_key, reason)
where k.generation = $1 and (k.channel_id, k.routing_key, k.reason) = (u.channel_id, u.routing_key, u.reason)`

const addFailuresSQL = `-- async.addFailures
insert into leat.failing_keys as k (` + failingKeysColumns + `)
select $1, c."Channel", c."Key", c."Reason", sum(c."Failures"), sum(c."Dead"), min(c."First"), max(c."Last"), max(c."Message")
from jsonb_to_recordset($2) c ("Channel" integer, "Key" text, "Reason" text, "Failures" bigint, "Dead" bigint,
    "First" timestamptz, "Last" timestamptz, "Message" bigint)
group by 2, 3, 4` + failingKeysOnConflictSQL

// ErasedFailures says what an erasure changes for the projection Failures.
type ErasedFailures struct {
	Events     []domain.Position  // failure events of the erased messages
	Dropped    []domain.MessageID // erased messages that are no longer in the log
	RoutingKey *string            // a key whose messages are all erased
	Channels   []domain.ChannelID // the channels to which RoutingKey applies; nil: all
}

// failingKeyID names a row of leat.failing_keys.
type failingKeyID struct {
	Channel     domain.ChannelID
	Key, Reason string
}

func columnArraysOf(rows []failingKeyID) []any {
	var (
		channels      []domain.ChannelID
		keys, reasons []string
	)
	for _, r := range rows {
		channels = append(channels, r.Channel)
		keys = append(keys, r.Key)
		reasons = append(reasons, r.Reason)
	}
	return []any{channels, keys, reasons}
}

// failureContribution is the contribution of a set of events to one row of leat.failing_keys.
type failureContribution struct {
	failingKeyID
	Failures, Dead int64
	First, Last    time.Time
	Message        domain.MessageID
}

// failureRecount updates one generation of the projection for an erasure.
type failureRecount struct {
	*ErasedFailures
	tx                     pgx.Tx
	generation, checkpoint int64

	beforeErasure      map[failingKeyID]failureContribution // contribution of Events before the erasure
	staleRows          map[failingKeyID]bool
	otherContributions []failureContribution // contribution of all other events to the affected rows
}

// Recount calls edit, which erases routing keys and reasons in the log, and recomputes the rows that contained them. It
// does the slow part first, so edit may take locks that block clients. The transaction must use custom plans.
func (f *ErasedFailures) Recount(ctx context.Context, tx pgx.Tx, edit func() error) error {
	rows, _ := tx.Query(ctx, lockFailuresSQL)
	generations, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (*failureRecount, error) {
		r := &failureRecount{ErasedFailures: f, tx: tx, staleRows: map[failingKeyID]bool{}}
		return r, row.Scan(&r.generation, &r.checkpoint)
	})
	for i := 0; i < len(generations) && err == nil; i++ {
		err = generations[i].readBeforeErasure(ctx)
	}
	if err == nil {
		err = edit()
	}
	for i := 0; i < len(generations) && err == nil; i++ {
		err = generations[i].updateAfterErasure(ctx)
	}
	return err
}

func (r *failureRecount) readContributions(ctx context.Context) (map[failingKeyID]failureContribution, error) {
	all := map[failingKeyID]failureContribution{}
	if len(r.Events) == 0 {
		return all, nil
	}
	rows, _ := r.tx.Query(ctx, failureContributionSQL, r.generation, 0, r.checkpoint, r.Events)
	list, err := pgx.CollectRows(rows, pgx.RowToStructByPos[failureContribution])
	for _, c := range list {
		all[c.failingKeyID] = c
	}
	return all, err
}

func (r *failureRecount) readBeforeErasure(ctx context.Context) (err error) {
	if r.beforeErasure, err = r.readContributions(ctx); err != nil {
		return err
	}
	var (
		row    failingKeyID
		total  int64
		stale  bool
		shared []failingKeyID
	)
	args := append([]any{r.generation, r.Dropped, r.RoutingKey, r.Channels}, columnArraysOf(slices.Collect(maps.Keys(r.beforeErasure)))...)
	rows, _ := r.tx.Query(ctx, affectedFailingKeysSQL, args...)
	_, err = pgx.ForEachRow(rows, []any{&row.Channel, &row.Key, &row.Reason, &total, &stale}, func() error {
		if stale {
			r.staleRows[row] = true
		}
		if total != r.beforeErasure[row].Failures+r.beforeErasure[row].Dead {
			shared = append(shared, row)
		}
		return nil
	})
	if err != nil || shared == nil {
		return err
	}
	events := append([]domain.Position{}, r.Events...) // an empty array, never null
	rows, _ = r.tx.Query(ctx, otherContributionsSQL, append([]any{r.generation, 0, r.checkpoint, events}, columnArraysOf(shared)...)...)
	r.otherContributions, err = pgx.CollectRows(rows, pgx.RowToStructByPos[failureContribution])
	return err
}

// updateAfterErasure updates leat.failing_keys after the erasure. It rewrites the rows from which failures were removed, and
// increments those that only gained failures.
func (r *failureRecount) updateAfterErasure(ctx context.Context) error {
	after, err := r.readContributions(ctx)
	if err != nil {
		return err
	}
	replaced := maps.Clone(r.staleRows)
	for row, was := range r.beforeErasure {
		if after[row] != was {
			replaced[row] = true
		}
	}
	added := slices.DeleteFunc(r.otherContributions, func(c failureContribution) bool { return !replaced[c.failingKeyID] })
	for row, c := range after {
		if replaced[row] || c != r.beforeErasure[row] {
			added = append(added, c)
		}
	}
	if len(replaced) > 0 {
		_, err = r.tx.Exec(ctx, deleteFailingKeysSQL, append([]any{r.generation}, columnArraysOf(slices.Collect(maps.Keys(replaced)))...)...)
	}
	if len(added) > 0 && err == nil {
		_, err = r.tx.Exec(ctx, addFailuresSQL, r.generation, added)
	}
	return err
}
