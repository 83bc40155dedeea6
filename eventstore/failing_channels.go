package eventstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Scope is a set of channels, as leat_core.in_scope takes it. The nil Scope has all channels.
type Scope = pgtype.Multirange[pgtype.Range[int32]]

// FailingChannels lets a task that serves all channels in one transaction go on when one channel's part fails. The task runs with
// Others as its scope, and passes the result to Check. While nothing fails, neither costs a statement. The zero value is ready to use,
// by one goroutine at a time.
type FailingChannels struct {
	failures map[suspect]error
	backoff  time.Duration
	retryAt  time.Time
}

// suspect is a channel whose work may fail.
type suspect struct {
	ID   int32
	Name string
}

// Trial does a task's work for some channels, in a transaction of its own.
type Trial func(context.Context, Scope) error

const (
	retryPauseFactor    = 10 // the other channels wait during a retry, so the pause after it is at least this many times as long
	maxNamedChannels    = 10
	listChannelsTimeout = 30 * time.Second
)

var channelRetries = supervise.Backoff{Min: time.Second, Max: 30 * time.Second}

// Others returns all channels but the failing ones.
func (f *FailingChannels) Others() Scope {
	if len(f.failures) == 0 {
		return nil
	}
	gap := pgtype.Range[int32]{LowerType: pgtype.Unbounded, UpperType: pgtype.Exclusive, Valid: true}
	var scope Scope
	for _, s := range f.sorted() {
		gap.Upper = s.ID
		scope = append(scope, gap)
		gap.Lower = s.ID
		gap.LowerType = pgtype.Exclusive
	}
	gap.UpperType = pgtype.Unbounded
	return append(scope, gap)
}

// Check takes the result of a run. After an error, it finds the channels at fault. Otherwise it tries the failing channels again, with
// a backoff. It returns the task's result: an error that is no single channel's, or else a supervise.ErrPartial that names the
// failing channels, or nil.
func (f *FailingChannels) Check(ctx context.Context, pool *pgxpool.Pool, runErr error, try Trial) error {
	began := time.Now()
	switch {
	case runErr != nil:
		known := len(f.failures)
		if !mayBeChannelError(runErr) || try(ctx, Scope{}) != nil {
			return runErr
		}
		if err := f.search(ctx, pool, try); err != nil || len(f.failures) == known {
			return runErr
		}
		f.backoff = 0
	case len(f.failures) == 0 || began.Before(f.retryAt):
		return f.err()
	default:
		_ = f.bisect(ctx, f.sorted(), try) // if the database is in trouble, the next run says so
	}
	f.backoff = channelRetries.Next(f.backoff)
	f.retryAt = time.Now().Add(max(f.backoff, retryPauseFactor*time.Since(began)))
	return f.err()
}

// mayBeChannelError leaves out outages, timeouts and conflicts, which more statements would only make worse.
func mayBeChannelError(err error) bool {
	if e, ok := errors.AsType[*domain.Error](FromPg(err)); ok && e.Code.Temporary() {
		return false
	}
	_, fromDatabase := errors.AsType[*pgconn.PgError](err)
	return fromDatabase
}

const channelsInScopeSQL = `-- eventstore.channelsInScope
select c.id, c.name from leat.channels c where c.deleted_at is null and leat_core.in_scope(c.id, $1) order by c.id`

// search looks for failing channels among those that have worked so far.
func (f *FailingChannels) search(ctx context.Context, pool *pgxpool.Pool, try Trial) error {
	listing, cancel := context.WithTimeout(ctx, listChannelsTimeout)
	defer cancel()
	rows, _ := pool.Query(listing, channelsInScopeSQL, f.Others()) // CollectRows returns the error
	suspects, err := pgx.CollectRows(rows, pgx.RowToStructByPos[suspect])
	if err != nil {
		return err
	}
	return f.bisect(ctx, suspects, try)
}

// bisect does the work of those channels that allow it, and records which ones fail.
func (f *FailingChannels) bisect(ctx context.Context, suspects []suspect, try Trial) error {
	scope := make(Scope, len(suspects))
	for i, s := range suspects {
		scope[i] = pgtype.Range[int32]{Lower: s.ID, Upper: s.ID, LowerType: pgtype.Inclusive, UpperType: pgtype.Inclusive, Valid: true}
	}
	switch err := try(ctx, scope); {
	case err == nil:
		for _, s := range suspects {
			delete(f.failures, s)
		}
		return nil
	case !mayBeChannelError(err) || len(suspects) == 0:
		return err
	case len(suspects) == 1:
		if f.failures == nil {
			f.failures = map[suspect]error{}
		}
		f.failures[suspects[0]] = err
		return nil
	}
	half := len(suspects) / 2
	if err := f.bisect(ctx, suspects[:half], try); err != nil {
		return err
	}
	return f.bisect(ctx, suspects[half:], try)
}

// sorted returns the failing channels in the order of their IDs.
func (f *FailingChannels) sorted() []suspect {
	return slices.SortedFunc(maps.Keys(f.failures), func(a, b suspect) int { return cmp.Compare(a.ID, b.ID) })
}

// err names the first failing channels with their errors, or returns nil.
func (f *FailingChannels) err() error {
	if len(f.failures) == 0 {
		return nil
	}
	var parts []string
	for _, s := range f.sorted()[:min(len(f.failures), maxNamedChannels)] {
		parts = append(parts, fmt.Sprintf("channel %s: %v", s.Name, f.failures[s]))
	}
	if more := len(f.failures) - len(parts); more > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", more))
	}
	return fmt.Errorf("%w for %s", supervise.ErrPartial, strings.Join(parts, "; "))
}
