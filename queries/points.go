package queries

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/align"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// pointColumnsSQL selects a replication point's state, with the age of its oldest uncommitted message. That message is
// at the lowest offset of all partitions, or at the start of the stream. If it is a copy, it shares a log row with
// other copies, and that row may begin at a lower offset.
const pointColumnsSQL = `
select c.name,
       p.name,
       leat_core.epoch_of(c.id, c.epoch),
       p.paused,
       p.created_at,
       n.next_offset,
       s.first_offset,
       o.nexts,
       coalesce(o.least <= p.floats_at, false), -- as in leat_core.is_floating
       o.committed,
       o.holders,
       o.brokers,
       o.clients,
       coalesce(clock_timestamp() - coalesce(e.at, f.oldest), interval '0'),
       leat_core.failure_policy(p),
       p.generation,
       p.match,
       p.single_active,
       case when p.paused = '' and p.failures ? 'offset' then leat_core.point_retries(p) end,
       case when leat_core.holds_keys(p) then leat_core.count_held_keys(p) else 0 end,
       coalesce(f.lag, n.next_offset - b.behind),
       coalesce((
           select m.message_id from leat_core.stream_messages(c.id, stop.place, 1) m where stop.place >= s.first_offset), 0)
from leat.channels c
join leat.points p on p.channel_id = c.id
join leat.streams s on s.channel_id = c.id
join leat.stream_ends n on n.channel_id = c.id
cross join lateral (
    select array_agg(o.next_offset order by o.partition) as nexts,
           array_agg(o.committed_at order by o.partition) as committed,
           array_agg(coalesce((r.reader).member, '') order by o.partition) as holders,
           array_agg(coalesce((r.reader).broker, '') order by o.partition) as brokers,
           array_agg(case when o.client_joined = (r.reader).joined then coalesce(o.client, '') else '' end order by o.partition) as clients,
           min(o.next_offset) as least
    from leat.point_cursors o
    cross join lateral (select case when l.until > statement_timestamp() then o.owner end as reader from leat_core.lease_end(o.owner, o.leased_until) l) r
    where o.channel_id = c.id and o.name = p.name
) o
cross join lateral (select least(greatest(o.least, s.first_offset), n.next_offset) as behind) b
cross join lateral (select substring(p.paused from '^offset ([0-9]{1,18}) failed')::bigint as place) stop -- as in Point.StoppedAt
left join lateral leat_core.stream_event(c.id, b.behind) e on p.match is null and b.behind < n.next_offset
left join lateral (
    select f.* from leat_core.matching_lag(p, b.behind, n.next_offset) f where p.match is not null and b.behind < n.next_offset offset 0
) f on true`

const pointsSQL = `-- queries.Points` + pointColumnsSQL + `
where c.id = ` + channelByNameSQL + `
order by p.name`

const pointSQL = `-- queries.Point` + pointColumnsSQL + `
where c.id = ` + channelByNameSQL + ` and p.name = $2`

const channelByNameSQL = `(select n.id from leat.channels n where n.name = $1 and n.deleted_at is null)`

const allPointsSQL = `-- queries.AllPoints` + pointColumnsSQL + `
where c.deleted_at is null
order by p.created_at, c.id, p.name`

// AllPoints lists the replication points of all streams, the oldest first.
func (q *Queries) AllPoints(ctx context.Context) ([]eventstore.Point, error) {
	points, err := stmt.Collect(ctx, q.pool, scanPoint, allPointsSQL)
	return points, stmt.Wrap(err, "list points")
}

// Points lists the replication points of a stream by name, with the members that read with
// them now.
func (q *Queries) Points(ctx context.Context, stream string) ([]eventstore.Point, error) {
	points, err := q.points(ctx, pointsSQL, stream)
	return points, stmt.Wrap(err, "list points of %q", stream)
}

// Point returns one point of a stream.
func (q *Queries) Point(ctx context.Context, stream, name string) (eventstore.Point, error) {
	missing := domain.NewError(domain.PointNotFound, "Stream %q has no point %.300q.", stream, name)
	if request.CheckText("point", name) != nil {
		return eventstore.Point{}, missing
	}
	points, err := q.points(ctx, pointSQL, stream, name)
	if err == nil && len(points) == 0 {
		err = missing
	}
	if err != nil {
		return eventstore.Point{}, stmt.Wrap(err, "look at point %q of %q", name, stream)
	}
	return points[0], nil
}

func (q *Queries) points(ctx context.Context, sql, stream string, args ...any) ([]eventstore.Point, error) {
	if request.CheckText("stream", stream) != nil {
		return nil, domain.NewError(domain.ChannelNotFound, "There is no stream %.300q.", stream)
	}
	points, err := stmt.WithGenericPlan(ctx, q.pool, scanPoint, sql, append([]any{stream}, args...)...)
	if err == nil && len(points) == 0 {
		_, err = findStream(ctx, q.pool, stream, domain.Start{}) // reports a missing stream
	}
	return points, err
}

const pointOutcomeSQL = `-- queries.PointOutcome
select leat_core.outcome_at(p, $3)
from leat_core.find_start($1) s
join leat.points p on p.channel_id = s.channel_id and p.name = $2`

// PointOutcome returns what a replication point has done with the message at an offset: committed, parked (set aside)
// or skipped. The outcome is pending until the point has finished all of its messages up to that offset in the
// message's partition.
//
// In a consumer group, the partition of a message is unknown once it is erased or has left the log. The message is then
// skipped if any partition has skipped its offset, by a reset or by an operator's commit.
func (q *Queries) PointOutcome(ctx context.Context, stream, name string, offset domain.Offset) (string, error) {
	missing := domain.NewError(domain.PointNotFound, "Stream %.300q has no point %.300q.", stream, name)
	if request.CheckText("stream", stream) != nil || request.CheckText("point", name) != nil {
		return "", missing
	}
	var outcome string
	rows, err := q.pool.Query(ctx, pointOutcomeSQL, stream, name, offset)
	if err == nil {
		outcome, err = rowOrNotFound(rows, pgx.RowTo[string], missing)
	}
	return outcome, stmt.Wrap(err, "look at point %q of %q", name, stream)
}

// PointAlignment is the result of comparing a point with its read model.
type PointAlignment struct {
	Response   domain.Alignment // the response to send to the projector
	ResetTo    *domain.Offset   // where the caller has to move the point first; nil if it stays
	Generation domain.Position  // the point's generation (which a reset changes) at the time of the comparison

	AcceptsReset bool // the read model can go on after an operator's reset, which the caller has to record first
}

// PointAlignment compares a point with the offsets that its read model has stored.
func (q *Queries) PointAlignment(ctx context.Context, stream, name string, stored domain.AlignRequest) (PointAlignment, error) {
	if request.CheckText("stream", stream) != nil || request.CheckText("point", name) != nil {
		return PointAlignment{}, domain.NewError(domain.PointNotFound, "Stream %.300q has no point %.300q.", stream, name)
	}
	result, err := align.Compare(ctx, q.pool, stream, name, stored)
	return PointAlignment(result), stmt.Wrap(err, "compare point %q of %q with its read model", name, stream)
}

const declaredPointsSQL = `-- queries.declaredPoints
select c.name,
       p.name,
       p.partitions,
       nullif(p.single_active, false),
       p.match,
       leat_core.failure_policy(p)
from leat.points p
join leat.channels c on c.id = p.channel_id
order by c.name, p.name`

func scanDeclaredPoint(row pgx.CollectableRow) (s spec.PointSettings, err error) {
	var policy failurePolicy
	err = row.Scan(&s.Stream, &s.Point, &s.Partitions, &s.SingleActive, &s.Match, &policy)
	s.Partitions = omitDefault(s.Partitions, 1)
	s.ExpectedWait = durationOfSeconds(policy.ExpectedWait)
	if policy.HoldKeys {
		s.HoldKeys = new(true)
	}
	return s.WithPolicy(policy.MaxAttempts, policy.ParkIn, policy.retrySpec()), err
}

// failurePolicy is a replication point's policy for failed messages: how to retry them, and where to set them aside
// afterwards. It is decoded from leat_core.failure_policy.
type failurePolicy struct {
	MaxAttempts int
	ParkIn      string
	HoldKeys    bool
	Retry       struct {
		Strategy                    string
		BaseDelay, MaxDelay, Jitter float64
	}
	ExpectedWait float64
}

func durationOfSeconds(seconds float64) spec.Duration {
	return spec.Duration(math.Round(seconds * float64(time.Second)))
}

func (f failurePolicy) retrySpec() spec.Retry {
	return spec.Retry{Strategy: f.Retry.Strategy, BaseDelay: durationOfSeconds(f.Retry.BaseDelay), MaxDelay: durationOfSeconds(f.Retry.MaxDelay), Jitter: f.Retry.Jitter}
}

func scanPoint(row pgx.CollectableRow) (p eventstore.Point, err error) {
	var (
		first     domain.Offset // first offset in the stream
		nexts     []domain.Offset
		floats    bool // the point begins at the oldest message when its reader comes
		committed []time.Time
		holders   []string
		brokers   []string // brokers of the members that hold the partitions
		clients   []string
		policy    failurePolicy
	)
	err = row.Scan(&p.Stream, &p.Name, &p.Next.Epoch, &p.Paused, &p.CreatedAt, &p.End, &first, &nexts, &floats, &committed, &holders, &brokers, &clients, &p.Age,
		&policy, &p.Generation, &p.Match, &p.SingleActive, &p.Retrying, &p.HeldKeys, &p.Lag, &p.StoppedMessageID)
	if err != nil {
		return p, err
	}
	p.MaxAttempts = policy.MaxAttempts
	p.ParkIn = policy.ParkIn
	p.HoldKeys = policy.HoldKeys
	p.Retry = policy.retrySpec()
	p.ExpectedWait = time.Duration(durationOfSeconds(policy.ExpectedWait))
	p.Next.Offset = p.End
	for i, next := range nexts {
		if floats {
			next = max(next, first)
		}
		p.Partitions = append(p.Partitions, eventstore.PointPartition{
			Partition: i, Next: next, CommittedAt: committed[i], Member: holders[i],
		})
		p.Next.Offset = min(p.Next.Offset, next)
		member := eventstore.PointMember{Name: holders[i], Broker: brokers[i], Client: clients[i]}
		known := slices.ContainsFunc(p.Members, func(m eventstore.PointMember) bool { return m.Name == member.Name && m.Broker == member.Broker })
		if !known && member.Name != "" {
			p.Members = append(p.Members, member)
		}
	}
	p.Lost = int64(max(first-p.Next.Offset, 0))
	p.Age = max(p.Age, 0)
	return p, nil
}
