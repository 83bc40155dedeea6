package async

import (
	"database/sql"
	"errors"
	"fmt"

	wsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/message"

	"leat/eventstore/domain"
)

// batch is a range of the log that one transaction handles, for all generations at the same
// position. One watermill message carries the whole batch. The log has a row for each
// published message, and a watermill message for each row would cost more than the work
// itself.
type batch struct {
	after, upTo, settled domain.Position
	targets              []*targetProjection
}

// targetProjection is a projection generation to which a batch is applied.
type targetProjection struct {
	Projection
	generation int
	appliedTo  domain.Position // the last log position that this generation of the projection has applied
	applyErr   error           // the error from the first event after position done
}

// batchOutcome is what the runner learns from one transaction of the subscriber.
type batchOutcome struct {
	batchQueryReturned bool   // the query that chooses the next batch (nextBatchSQL) has returned its row
	batch              *batch // nil: there is nothing to do
	hasMoreWork        bool   // there is more to do after the batch
	hasRetiredRows     bool   // replaced generations of a projection still have rows to delete
	firstErr           error
}

// recordError keeps the first error.
func (l *batchOutcome) recordError(err error) {
	if l.firstErr == nil {
		l.firstErr = err
	}
}

// schemaAdapter tells the subscriber how to read the log. Its query always returns a row, so a missing row means that the
// query failed.
type schemaAdapter struct{ runner *runner }

// nextBatchSQL chooses the next batch for the projection generations in one state (live or building), and locks their rows.
// So only one broker at a time handles a generation, and commands such as Stop wait for the end of the batch.
// Generations at the same position share a batch. If they are at different positions, the batch is for the generation
// that has waited longest.
//
// It returns no generations if there are no new events, another transaction is handling a batch, or they are all
// stopped or failed. The events must be read by a later statement, because this one's snapshot may miss some below the
// settled position (up to which all writers have finished).
const nextBatchSQL = `-- async.nextBatch
with settled as materialized (
    select leat_core.settled_position() as position
    where exists (select from leat.projections p where p.state = $3 and p.name = any ($1)) -- skip if no projection is in this state, as is usual for the state building
), free as materialized (
    select p.name, p.generation, p.position, p.moved_at
    from leat.projections p
    join unnest($1::text[], $2::integer[]) k (name, version) on k.name = p.name and k.version = p.version
    where p.state = $3
      and not p.stopped
      and p.failed_position is null
      -- Select a generation that is being built even if it has no new events, so that it can replace the live one.
      and (p.position < (select s.position from settled s) or p.state = 'building')
    for update of p skip locked
), chosen as (
    select f.position, array_agg(f.name order by f.name) as names, array_agg(f.generation order by f.name) as generations,
           (select min(o.position) from free o where o.position > f.position) as next
    from free f
    where f.position = (select o.position from free o order by o.moved_at limit 1)
    group by f.position
)
select coalesce(c.position, 0),
       coalesce(e.position, 0),
       coalesce(s.position, 0),
       c.names,
       c.generations,
       coalesce(e.position < s.position, false) or exists (select from free f where f.position <> c.position),
       exists (select from leat.projections p where p.state = 'retired' and p.name = any ($1))
from (select) one
left join settled s on true
left join chosen c on true
left join lateral (
    -- Count the batch size from the first unprocessed event, so that unused positions before it do not shrink the
    -- batch. Bounds that are null have no effect, because least() ignores them.
    select greatest(c.position, least(s.position, c.next, (
        select e.position from leat_core.next_event(c.position + 1) e where e.position <= s.position) + $4 - 1)) as position
) e on true`

// SelectQuery locks the checkpoints, and chooses the range after them.
func (s schemaAdapter) SelectQuery(wsql.SelectQueryParams) (wsql.Query, error) {
	r := s.runner
	names := make([]string, len(r.Projections))
	versions := make([]int, len(r.Projections))
	for i, p := range r.Projections {
		names[i] = p.Name()
		versions[i] = p.Version()
	}
	return wsql.Query{Query: nextBatchSQL, Args: []any{names, versions, r.generationState, r.batchSize}}, nil
}

// UnmarshalMessage makes a message from the batch.
func (s schemaAdapter) UnmarshalMessage(params wsql.UnmarshalMessageParams) (wsql.Row, error) {
	var (
		l, b        = s.runner.outcome, &batch{}
		names       []string
		generations []int
	)
	if err := params.Row.Scan(&b.after, &b.upTo, &b.settled, &names, &generations, &l.hasMoreWork, &l.hasRetiredRows); err != nil {
		return wsql.Row{}, fmt.Errorf("read batch: %w", err)
	}
	l.batchQueryReturned = true
	if len(names) == 0 {
		return wsql.Row{}, sql.ErrNoRows // watermill-sql expects this error if there is nothing to do
	}
	for i, name := range names {
		b.targets = append(b.targets, &targetProjection{Projection: findProjection(s.runner.Projections, name), generation: generations[i], appliedTo: b.after})
	}
	l.batch = b
	id := fmt.Sprintf("%s-%d-%d", s.runner.generationState, b.after, b.upTo)
	return wsql.Row{Offset: int64(b.upTo), UUID: []byte(id), Msg: message.NewMessage(id, nil)}, nil
}

// SubscribeIsolationLevel is not used: beginner.BeginTx sets the level.
func (s schemaAdapter) SubscribeIsolationLevel() sql.IsolationLevel { return sql.LevelReadCommitted }

// SchemaInitializingQueries returns none, because migrations make the tables.
func (s schemaAdapter) SchemaInitializingQueries(wsql.SchemaInitializingQueriesParams) ([]wsql.Query, error) {
	return nil, nil
}

// InsertQuery returns an error, because only commands write the log.
func (s schemaAdapter) InsertQuery(wsql.InsertQueryParams) (wsql.Query, error) {
	return wsql.Query{}, errors.New("projections only read the log")
}

// offsetsAdapter is the watermill-sql offsets adapter. It saves each projection's log position (checkpoint) in
// leat.projections.
type offsetsAdapter struct{ runner *runner }

const advanceCheckpointsSQL = `-- async.advanceCheckpoints
update leat.projections p
set position = u.done,
    moved_at = clock_timestamp()
from unnest($1::text[], $2::integer[], $3::bigint[]) u (name, generation, done)
where p.name = u.name
  and p.generation = u.generation
  and p.position <= u.done`

// AckMessageQuery moves the checkpoints to the positions that the handler has reached.
func (o offsetsAdapter) AckMessageQuery(wsql.AckMessageQueryParams) (wsql.Query, error) {
	return wsql.Query{Query: advanceCheckpointsSQL, Args: o.runner.outcome.batch.checkpointArgs()}, nil
}

// checkpointArgs returns each projection's name, generation and new position, as arguments for advanceCheckpointsSQL, which saves them.
func (b *batch) checkpointArgs() []any {
	var (
		names       []string
		generations []int
		done        []domain.Position
	)
	for _, t := range b.targets {
		names = append(names, t.Name())
		generations = append(generations, t.generation)
		done = append(done, t.appliedTo)
	}
	return []any{names, generations, done}
}

// ConsumedMessageQuery returns no query.
func (o offsetsAdapter) ConsumedMessageQuery(wsql.ConsumedMessageQueryParams) (wsql.Query, error) {
	return wsql.Query{}, nil
}

// NextOffsetQuery returns no query, because SelectQuery does its work.
func (o offsetsAdapter) NextOffsetQuery(wsql.NextOffsetQueryParams) (wsql.Query, error) {
	return wsql.Query{}, nil
}

// SchemaInitializingQueries returns none, because migrations make the tables.
func (o offsetsAdapter) SchemaInitializingQueries(wsql.OffsetsSchemaInitializingQueriesParams) ([]wsql.Query, error) {
	return nil, nil
}

// BeforeSubscribingQueries returns none.
func (o offsetsAdapter) BeforeSubscribingQueries(wsql.BeforeSubscribingQueriesParams) ([]wsql.Query, error) {
	return nil, nil
}
