// Package points declares and changes replication points, for the API and for configurations.
package points

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/spec"
)

// maxRetryBackoff is the maximum retry backoff, during which the point delivers nothing.
const maxRetryBackoff = 24 * time.Hour

// Patch lists changes to a replication point's settings. It is exported as commands.PointPatch.
type Patch struct {
	Match       *spec.Match
	MaxAttempts *int
	ParkIn      *string
	Retry       *spec.RetryPatch
	HoldKeys    *bool

	Partitions   *int
	SingleActive *bool

	ExpectedWait *time.Duration
}

const (
	sharePointSQL = `-- commands.sharePoint
select leat_core.share_point($1, $2, $3, $4, nullif($5, ''))`
	setMatchSQL = `-- commands.setMatch
select leat_core.set_match($1, $2, leat_core.parsed_match($3), nullif($4, ''))`
	setFailurePolicySQL = `-- commands.setFailurePolicy
select leat_core.set_failure_policy($1, $2, $3, $4, $5::text::jsonb, nullif($6, ''), $7)`
	setExpectedWaitSQL = `-- commands.setExpectedWait
select leat_core.set_expected_wait($1, $2, $3, nullif($4, ''))`
)

// Alter applies a patch atomically.
func Alter(ctx context.Context, db stmt.Querier, actor, stream, point string, p Patch) error {
	if err := Check(actor, stream, point); err != nil {
		return err
	}
	if p.ParkIn != nil && *p.ParkIn != "" && !eventstore.IsName(*p.ParkIn) {
		return core.ChannelNotFound(*p.ParkIn)
	}
	retry, err := retryJSON(p.Retry)
	if err != nil {
		return err
	}
	if err := CheckExpectedWait(p.ExpectedWait); err != nil {
		return err
	}
	var statements []stmt.Statement
	if p.Partitions != nil || p.SingleActive != nil {
		statements = append(statements, stmt.NoRow(sharePointSQL, stream, point, p.Partitions, p.SingleActive, actor))
	}
	if p.Match != nil {
		match, err := json.Marshal(p.Match)
		if err != nil {
			return err
		}
		statements = append(statements, stmt.NoRow(setMatchSQL, stream, point, string(match), actor))
	}
	if p.ExpectedWait != nil {
		statements = append(statements, stmt.NoRow(setExpectedWaitSQL, stream, point, p.ExpectedWait.Seconds(), actor))
	}
	if len(statements) == 0 || p.MaxAttempts != nil || p.ParkIn != nil || p.Retry != nil || p.HoldKeys != nil {
		// This comes first, because it may need the topology lock, which precedes the lock on the point.
		statements = slices.Insert(statements, 0, stmt.NoRow(setFailurePolicySQL, stream, point, p.MaxAttempts, p.ParkIn, retry, actor, p.HoldKeys))
	}
	return stmt.Run(ctx, db, statements...)
}

// CheckExpectedWait allows the same range as a channel's policy does.
func CheckExpectedWait(wait *time.Duration) error {
	var f check.Faults
	if wait != nil {
		f.Between(-1, "expectedWait", *wait, 0, check.MaxAhead)
	}
	return f.Err()
}

const declareSQL = `-- commands.declare
select from leat_core.declare_point($1, $2, nullif($3, 0), $4, null, null, null, nullif($5, ''), nullif(leat_core.parsed_match($6), 'null'), recreates => true)`

// Declare creates a point with its filter, unless it exists, and even if it was pruned. The other settings are left to Alter.
func Declare(ctx context.Context, db stmt.Querier, actor string, s spec.PointSettings) error {
	if err := Check(actor, s.Stream, s.Point); err != nil {
		return err
	}
	var f check.Faults
	from := cmp.Or(literal.Keyword(s.From, "earliest", "latest"), "earliest")
	if from != "earliest" && from != "latest" {
		f.Invalid(-1, "from", "must be earliest or latest")
	}
	if s.Partitions < 0 || s.Partitions > 64 {
		f.Invalid(-1, "partitions", "must be from 1 to 64")
	}
	match, err := json.Marshal(s.Match)
	if err := cmp.Or(f.Err(), err); err != nil {
		return err
	}
	return stmt.Run(ctx, db, stmt.NoRow(declareSQL, s.Stream, s.Point, s.Partitions, from, actor, string(match)))
}

const deleteSQL = `-- commands.delete
select coalesce((
    select min(o.next_offset)
    from leat.channels c
    join leat.point_cursors o on o.channel_id = c.id and o.name = $2
    where c.name = $1 and c.deleted_at is null), 0)
from leat_core.delete_point($1, $2, nullif($3, ''))`

// Delete deletes a point, if it exists, and returns the offset at which it was.
func Delete(ctx context.Context, db stmt.Querier, actor, stream, point string) (next domain.Offset, err error) {
	err = stmt.QueryRow(ctx, db, deleteSQL, []any{stream, point, actor}, &next)
	return next, err
}

// A reader that is its own successor ends when its broker next polls the cursors. See terminationError in package replication.
const disconnectReadersSQL = `-- commands.disconnectReaders
with held as materialized (
    select c.name, c.partition
    from leat.point_cursors c, leat_core.lease_end(c.owner, c.leased_until) e
    where c.channel_id = $1 and (c.owner).member = $2 and e.until > clock_timestamp()
    order by c.name, c.partition
    for no key update of c
), marked as (
    update leat.point_cursors c set successor = c.owner
    from held h
    where c.channel_id = $1 and c.name = h.name and c.partition = h.partition
)
select count(distinct h.name) from held h`

// Disconnect ends the subscriptions of a member to the points of a stream, and counts them.
func Disconnect(ctx context.Context, db stmt.Querier, stream core.Channel, member string) (n int, err error) {
	if err = stmt.QueryRow(ctx, db, disconnectReadersSQL, []any{stream.ID, member}, &n); err == nil && n == 0 {
		err = domain.NewError(domain.NotFound, "No point of %s has a reader %q. leat point show lists the readers.", stream.Name, member)
	}
	return n, err
}

// retryJSON checks the settings of a backoff, and returns them as leat.points has them.
func retryJSON(r *spec.RetryPatch) (*string, error) {
	if r == nil {
		return nil, nil
	}
	var f check.Faults
	stored := map[string]any{}
	if r.Strategy != nil {
		stored["strategy"] = *r.Strategy
		if *r.Strategy != "exponential" && *r.Strategy != "fixed" {
			f.Invalid(-1, "retry.strategy", "must be exponential or fixed")
		}
	}
	delay := func(name string, d *spec.Duration) {
		if d == nil {
			return
		}
		stored[name] = time.Duration(*d).Seconds()
		if *d < 0 || time.Duration(*d) > maxRetryBackoff {
			f.Invalid(-1, "retry."+name, "must be from 0s to 24h")
		}
	}
	delay("baseDelay", r.BaseDelay)
	delay("maxDelay", r.MaxDelay)
	if r.Jitter != nil {
		stored["jitter"] = *r.Jitter
		if !(*r.Jitter >= 0 && *r.Jitter <= 1) {
			f.Invalid(-1, "retry.jitter", "must be from 0 to 1")
		}
	}
	if err := f.Err(); err != nil {
		return nil, err
	}
	text, err := json.Marshal(stored)
	return new(string(text)), err
}

// Check refuses invalid names.
func Check(actor, stream, point string) error {
	if !eventstore.IsName(stream) {
		return core.ChannelNotFound(stream)
	}
	var f check.Faults
	if !eventstore.IsName(point) {
		f.Invalid(-1, "point", eventstore.NameRule)
	}
	f.Label("actor", actor)
	return f.Err()
}
