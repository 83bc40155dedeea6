package replication_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// Messages 1, 2 and 3 are committed, so the subscription continues at 4. A delivery
// without a commit does not count. An existing point keeps its position, whatever the
// request contains.
func TestOnlyCommitsAdvanceAPoint(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(20)
	m := l.join(domain.SubscribeRequest{Start: domain.Start{Kind: domain.StartTime, Time: time.Now().Add(-time.Hour)}})
	require.False(t, m.Resumed())
	require.EqualValues(t, 0, nextOf(t, m))
	m.Forget() // simulate a broker that is killed before it commits
	l.publish(20)

	m = l.join(domain.SubscribeRequest{Start: latest})
	require.True(t, m.Resumed())
	require.EqualValues(t, 0, nextOf(t, m), "not the time, and not what the request says")
	for _, last := range []domain.Offset{1, 2, 3} {
		require.NoError(t, m.Commit(ctx, map[int]domain.Offset{0: last}))
	}
	m.Forget()
	m = l.join(domain.SubscribeRequest{Start: earliest})
	require.EqualValues(t, 4, nextOf(t, m))
	require.Equal(t, []string{
		`point.created {"next": 0, "point": "p", "partitions": 1}`, `point.committed {"point": "p", "offset": 1}`,
		`point.committed {"point": "p", "offset": 2}`, `point.committed {"point": "p", "offset": 3}`,
	}, l.events())
}

// Without a start position, a subscription begins at the end of the stream. The stored
// position takes precedence over the request.
func TestStoredPositionBeatsStart(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(5)
	require.EqualValues(t, 5, nextOf(t, l.join(domain.SubscribeRequest{})))
	l.publish(5)
	for _, start := range []domain.Start{earliest, latest, at(9), at(1 << 40)} {
		require.EqualValues(t, 5, nextOf(t, l.join(domain.SubscribeRequest{Start: start})))
	}
}

func TestCommitIsMonotonic(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(10)
	l.declare("p", earliest)
	require.NoError(t, l.commit(4))
	require.NoError(t, l.commit(4), "the same again")
	require.EqualValues(t, 5, refusal(t, domain.CommitBehind, l.commit(3)).Resume.Offset)
	require.NoError(t, l.commit(9), "the last one there is")
	require.NoError(t, l.Reset(ctx, "test", "s", "p", at(2)))
	require.Equal(t, []domain.Offset{2}, l.positions("p"))
	require.NoError(t, l.commit(2))
	require.Equal(t, []string{
		`point.created {"next": 0, "point": "p", "partitions": 1}`, `point.committed {"point": "p", "offset": 4}`,
		`point.committed {"point": "p", "offset": 9}`,
		`point.reset {"next": 2, "point": "p", "failures": {"uncheckedReset": {"from": 10, "count": 1}}, "skipsFrom": 2}`,
		`point.committed {"point": "p", "offset": 2}`,
	}, l.events())
	l.verify()
	require.NoError(t, l.Delete(ctx, "test", "s", "p"))
	l.verify()
}

// Commits that arrive together share a transaction, and a point gets one event from it.
func TestCommitsCoalesce(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	const points, commits = 20, 50
	l.publish(commits)
	l.declare("p", earliest)
	for i := range points {
		l.declare(name(i), earliest)
	}
	// While a flush waits for a lock, new commits gather.
	tx, err := l.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `lock table leat.point_cursors in exclusive mode`)
	require.NoError(t, err)
	var group sync.WaitGroup
	l.holdFlush(&group)
	for i := range points {
		for offset := range domain.Offset(commits) {
			group.Go(func() {
				err := l.Commit(ctx, "test", "s", name(i), none, domain.StreamPosition{Offset: offset})
				if err != nil && !errors.Is(err, &domain.Error{Code: domain.CommitBehind}) {
					l.t.Error(err)
				}
			})
		}
	}
	require.Eventually(t, func() bool { return l.Waiting() >= points*commits-5 }, timeout, time.Millisecond)
	require.NoError(t, tx.Rollback(ctx))
	group.Wait()
	require.Less(t, len(l.events()), points*4)
	for i := range points {
		require.Equal(t, []domain.Offset{commits}, l.positions(name(i)))
	}
	l.verify()
}

func name(i int) string { return "p" + string(rune('a'+i)) }

// A failed flush is repeated as long as a caller waits, and later commits succeed.
func TestFailedFlushIsTriedAgain(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(10)
	l.declare("p", earliest)
	// The next flushes fail with the error of a full disk.
	_, err := l.pool.Exec(ctx, `
		create sequence leat.failures;
		create function leat.fail() returns trigger language plpgsql as $$
		begin
		    if nextval('leat.failures') <= 3 then
		        raise exception 'disk full' using errcode = '53100';
		    end if;
		    return new;
		end $$;
		create trigger fail before update on leat.point_cursors for each row execute function leat.fail()`)
	require.NoError(t, err)
	require.NoError(t, l.commit(3))
	require.Equal(t, []domain.Offset{4}, l.positions("p"))
	require.NoError(t, l.commit(4))

	// No caller waits for this commit, so the committer gives up, and the others succeed.
	_, err = l.pool.Exec(ctx, `select setval('leat.failures', 1, false); alter sequence leat.failures increment 1`)
	require.NoError(t, err)
	_, err = l.pool.Exec(ctx, `create or replace function leat.fail() returns trigger language plpgsql as $$
		begin raise exception 'disk full' using errcode = '53100'; end $$`)
	require.NoError(t, err)
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	err = l.Commit(short, "test", "s", "p", none, domain.StreamPosition{Offset: 5})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	_, err = l.pool.Exec(ctx, `drop trigger fail on leat.point_cursors`)
	require.NoError(t, err)
	require.NoError(t, l.commit(6))
	require.Equal(t, []domain.Offset{7}, l.positions("p"))
}

// One invalid commit does not prevent the others.
func TestCommitThatFailsAlone(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(10)
	l.declare("p", earliest)
	l.declare("broken", earliest)
	_, err := l.pool.Exec(ctx, `
		create function leat.fail() returns trigger language plpgsql as $$ begin raise exception 'no'; end $$;
		create trigger fail before update on leat.point_cursors for each row when (new.name = 'broken') execute function leat.fail()`)
	require.NoError(t, err)
	tx, err := l.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `lock table leat.point_cursors in exclusive mode`)
	require.NoError(t, err)
	var group sync.WaitGroup
	l.holdFlush(&group)
	fine, broken := make([]error, 10), make([]error, 10)
	for i := range fine {
		group.Go(func() { fine[i] = l.commit(9) })
		group.Go(func() { broken[i] = l.Commit(ctx, "test", "s", "broken", none, domain.StreamPosition{Offset: 9}) })
	}
	require.Eventually(t, func() bool { return l.Waiting() >= 15 }, timeout, time.Millisecond)
	require.NoError(t, tx.Rollback(ctx))
	group.Wait()
	for i := range fine {
		require.NoError(t, fine[i])
		require.ErrorContains(t, broken[i], "no")
	}
}

// A caller cannot commit an offset whose message is not committed yet.
// After a rollback, the point keeps its position.
func TestNoCommitOfUncommittedOffset(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(3)
	l.declare("p", earliest)
	tx, err := l.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `update leat.stream_heads set next_offset = next_offset + 5`)
	require.NoError(t, err)
	require.EqualValues(t, 3, refusal(t, domain.OffsetAhead, l.commit(3)).Resume.Offset)
	require.NoError(t, l.commit(2))
	require.NoError(t, tx.Rollback(ctx))
	refused(t, domain.OffsetAhead, l.commit(3))
	require.Equal(t, []domain.Offset{3}, l.positions("p"))
}

// Committing an offset must not get more expensive while a long-running transaction prevents PostgreSQL from removing
// old versions of the cursor's row.
func TestCommitsUnderHeldHorizon_Cost(t *testing.T) { // not parallel: it counts what the database reads
	l := newLab(t)
	l.publish(2000)
	l.declare("p", earliest)
	held, err := l.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	defer func() { require.NoError(t, held.Rollback(ctx)) }()
	_, err = held.Exec(ctx, `select count(*) from leat.point_cursors`)
	require.NoError(t, err)
	pages := func(offset int) (read int) {
		var plan []struct {
			Plan struct {
				Pages int `json:"Shared Hit Blocks"`
			} `json:"Plan"`
		}
		require.NoError(t, l.pool.QueryRow(ctx, fmt.Sprintf(`explain (analyze, buffers, format json)
			select * from leat_core.commit_points('{1}', '{p}', '{0}', '{%d}', '{null}', '{null}', '{test}')`, offset)).Scan(&plan))
		return plan[0].Plan.Pages
	}
	pages(0) // fills the caches for the system tables
	first := pages(1)
	_, err = l.pool.Exec(ctx, `do $$ begin
		for i in 2..1998 loop
			perform leat_core.commit_points('{1}', '{p}', '{0}', array[i], '{null}', '{null}', '{test}');
			commit;
		end loop;
	end $$`)
	require.NoError(t, err)
	require.Less(t, pages(1999), first+30)
	require.Equal(t, []domain.Offset{2000}, l.positions("p"))
}

// A commit to a nonexistent partition of an existing point fails with point_taken, not point_not_found.
func TestCommitOfNoPartition(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publish(1)
	l.declare("p", earliest)
	err := l.Commit(ctx, "test", "s", "p", domain.Lease{Partition: 9, Generation: 1 << 40}, domain.StreamPosition{})
	refused(t, domain.PointTaken, err)
}

// holdFlush sends a commit that waits for the lock of the cursors. All later commits gather
// behind it.
func (l lab) holdFlush(group *sync.WaitGroup) {
	l.t.Helper()
	group.Go(func() {
		if err := l.commit(0); err != nil {
			l.t.Error(err)
		}
	})
	require.Eventually(l.t, func() bool {
		var waits bool
		err := l.pool.QueryRow(ctx, `
			select exists (select from pg_locks where relation = 'leat.point_cursors'::regclass and not granted
				and database = (select oid from pg_database where datname = current_database()))`).Scan(&waits)
		return err == nil && waits
	}, timeout, time.Millisecond)
}
