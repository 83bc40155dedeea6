package replication_test

import (
	"context"
	"fmt"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

func TestPartitionOf(t *testing.T) {
	t.Parallel()
	for i := range 1000 {
		key := fmt.Sprintf("key-%d", i)
		hash := fnv.New64a()
		_, _ = hash.Write([]byte(key)) // hash.Hash never returns an error
		require.Equal(t, int(hash.Sum64()%64), replication.PartitionOf(key, 64))
		require.Equal(t, 0, replication.PartitionOf(key, 1))
	}
	require.Equal(t, 5, replication.PartitionOf("", 16), "as documented: it must never change")
	require.Equal(t, 12, replication.PartitionOf("a", 16))
}

// shares returns the owner of each partition of the point p from the database.
func (l lab) shares() map[int]string {
	l.t.Helper()
	rows, err := l.pool.Query(ctx, `select partition, (owner).member from leat.point_cursors where name = 'p' and owner is not null`)
	require.NoError(l.t, err)
	shares := map[int]string{}
	var partition int
	var member string
	_, err = pgx.ForEachRow(rows, []any{&partition, &member}, func() error {
		shares[partition] = member
		return nil
	})
	require.NoError(l.t, err)
	return shares
}

// settled reports whether each partition of the point p has an owner and no successor.
func (l lab) settled() (is bool) {
	l.t.Helper()
	err := l.pool.QueryRow(ctx, `select bool_and(owner is not null and successor is null) from leat.point_cursors where name = 'p'`).Scan(&is)
	require.NoError(l.t, err)
	return is
}

// crash ends the leases of a member, as if its broker was killed ten seconds ago.
func (l lab) crash(member string) error {
	_, err := l.pool.Exec(ctx, `
		update leat.point_cursors c set leased_until = now() - interval '1 s'
		from (select from leat.points for update) p
		where (c.owner).member = $1`, member)
	return err
}

// counts returns the number of partitions for each member.
func counts(shares map[int]string) map[string]int {
	n := map[string]int{}
	for _, member := range shares {
		n[member]++
	}
	return n
}

// When members join and leave, all partitions keep an owner, and the members have equally
// many. As few partitions as possible move.
func TestGroupShares_Long(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	other := l.another().running(t)
	const partitions = 16
	members := map[string]replication.Member{}
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 60 {
		before := l.shares()
		leaves := ""
		if len(members) > 1 && random.IntN(3) == 0 || len(members) == 20 {
			leaves = slices.Sorted(maps.Keys(members))[random.IntN(len(members))]
			members[leaves].Leave()
			delete(members, leaves)
		} else {
			name := fmt.Sprintf("m%02d", i)
			members[name] = []lab{l, other}[i%2].join(domain.SubscribeRequest{Partitions: partitions, Member: name, Actor: "client-" + name})
		}
		var after map[int]string
		require.Eventually(t, func() bool {
			for _, m := range members {
				m.Leases() // the reader gives up the partitions that other members want
			}
			// A departing member may release its partitions between two queries. So trust the partition assignment only
			// if every partition has an owner, and two successive reads agree.
			after = l.shares()
			if len(after) < partitions || !l.settled() || !maps.Equal(after, l.shares()) {
				return false
			}
			n := counts(after)
			held := make([]int, 0, len(members))
			for name := range members {
				held = append(held, n[name])
			}
			return n[leaves] == 0 && slices.Max(held)-slices.Min(held) <= 1
		}, timeout, time.Millisecond, "%v of %v", leaves, members)
		moved := 0
		for p, member := range after {
			if before[p] != "" && before[p] != leaves && before[p] != member {
				moved++
			}
		}
		require.LessOrEqual(t, moved, partitions/len(members), "%d members, %q left: %v -> %v", len(members), leaves, before, after)
	}
	var named int
	require.NoError(t, l.pool.QueryRow(t.Context(), `select count(*) from leat.point_cursors c
		where c.client = 'client-' || (c.owner).member and c.client_joined = (c.owner).joined`).Scan(&named))
	require.Equal(t, partitions, named, "a partition that changes hands gets the name of its new client")
	// Each member learns its partitions.
	for name, m := range members {
		require.Eventually(t, func() bool {
			next, err := m.Next()
			return err == nil && len(next) == counts(l.shares())[name]
		}, timeout, time.Millisecond)
	}
}

// If two members have the same name, the newer one takes the partitions of the older one.
func TestGroupNameGivenTwice(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	other := l.another().running(t)
	l.publish(10)
	begin := domain.SubscribeRequest{Partitions: 4, Start: earliest}
	begin.Member = "a"
	first := l.join(begin)
	begin.Member = "b"
	neighbour := l.join(begin)
	require.Eventually(t, func() bool { return len(first.Leases()) == 2 && len(neighbour.Leases()) == 2 }, timeout, time.Millisecond)
	begin.Member = "a"
	second := other.join(begin)
	refused(t, domain.PointTaken, ends(t, first))
	refused(t, domain.PointTaken, first.Commit(ctx, map[int]domain.Offset{0: 1}))
	first.Leave()
	require.Len(t, second.Leases(), 2)
	require.Len(t, neighbour.Leases(), 2)
	for p := range second.Leases() {
		require.NoError(t, second.Commit(ctx, map[int]domain.Offset{p: 3}))
	}
	require.Equal(t, map[string]int{"a": 2, "b": 2}, counts(l.shares()))
}

func TestGroupRefuses(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	l.publish(10)
	join := func(point string, partitions int) error {
		_, err := l.Join(ctx, domain.SubscribeRequest{Stream: "s", Point: point, Partitions: partitions, Start: earliest})
		return err
	}
	require.NoError(t, join("p", 4))
	require.NoError(t, join("p", 4), "another member")
	require.NoError(t, join("p", 0), "and one that does not say how many there are")
	require.NoError(t, join("alone", 0))
	refused(t, domain.PointConflict, join("p", 5))
	refused(t, domain.PointConflict, join("p", 3))
	refused(t, domain.PointConflict, join("p", 8))
	require.NoError(t, join("p", 2), "the point may have been split since this member was written")
	refused(t, domain.PointConflict, join("alone", 4))
	refused(t, domain.InvalidField, join("many", 65))
	refused(t, domain.InvalidField, join("few", -1))
	_, err := l.Join(ctx, domain.SubscribeRequest{Stream: "s", Point: "p", Member: "\xff"})
	refused(t, domain.InvalidField, err)
	// A commit for all partitions moves those that are behind. If there are none, the
	// commit is refused.
	m := l.join(domain.SubscribeRequest{Point: "q", Partitions: 3, Start: earliest})
	require.NoError(t, m.Commit(ctx, map[int]domain.Offset{0: 6, 1: 2}))
	commit := func(offset domain.Offset) error {
		return l.Commit(ctx, "test", "s", "q", none, domain.StreamPosition{Offset: offset})
	}
	require.NoError(t, commit(4))
	require.Equal(t, []domain.Offset{7, 5, 5}, l.positions("q"))
	refusal := refusal(t, domain.CommitBehind, commit(3))
	require.EqualValues(t, 5, refusal.Resume.Offset)
	require.Contains(t, l.events(), `point.committed {"point": "q", "positions": {"1": 4, "2": 4}}`)
	require.NoError(t, l.Reset(ctx, "", "s", "q", at(1)))
	require.Equal(t, []domain.Offset{1, 1, 1}, l.positions("q"))
	l.verify()
}

// G7: a member gets a partition only after its former reader has given it up, so two
// members never read it at the same time. Until then, the former reader may commit. Later
// it may only commit its other partitions.
func TestG7GroupHandOver(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	l.publish(10)
	first := l.join(domain.SubscribeRequest{Partitions: 2, Start: earliest, Member: "a"})
	second := l.another().running(t).join(domain.SubscribeRequest{Member: "b"})
	select {
	case <-first.Changed():
	case <-time.After(timeout):
		require.FailNow(t, "not told")
	}
	require.Never(t, func() bool { return len(second.Leases()) > 0 }, 2500*time.Millisecond, 10*time.Millisecond)
	require.Equal(t, map[int]string{0: "a", 1: "a"}, l.shares())
	require.NoError(t, first.Commit(ctx, map[int]domain.Offset{0: 5, 1: 5}))
	before := first.Held()

	kept, err := first.Next()
	require.NoError(t, err)
	require.Len(t, kept, 1)
	require.Eventually(t, func() bool { return len(second.Leases()) == 1 }, timeout, time.Millisecond)
	next, err := second.Next()
	require.NoError(t, err)
	for p := range next {
		require.NotContains(t, kept, p)
		require.EqualValues(t, 6, next[p], "behind the last commit")
		require.NoError(t, second.Commit(ctx, map[int]domain.Offset{p: 7}))
		refused(t, domain.PointTaken, first.By(before).Commit(ctx, map[int]domain.Offset{0: 8, 1: 8}))
		require.EqualValues(t, 8, l.positions("p")[p])
		require.EqualValues(t, 9, l.positions("p")[1-p])
	}
}

// G7: the lease with which a member has read decides whether its commit is valid. The
// commit is refused if another member has the partition now, or had it since. Commits of
// other partitions are valid.
func TestG7GroupCommitAfterLoss(t *testing.T) {
	t.Parallel()
	l := newLab(t) // Points.Run is not running, so the member never learns of the loss
	l.publish(10)
	m := l.join(domain.SubscribeRequest{Partitions: 2, Start: earliest, Member: "a"})
	hand := func(to string) {
		_, err := l.pool.Exec(ctx, `
			update leat.point_cursors set owner = row($1, 'x', case $1 when 'a' then $2 else 1 end), lease = nextval('leat.position_seq')
			where partition = 1`, to, m.Joined())
		require.NoError(t, err)
	}
	hand("b")
	refused(t, domain.PointTaken, m.Commit(ctx, map[int]domain.Offset{0: 5, 1: 5}))
	hand("a")
	refused(t, domain.PointTaken, m.Commit(ctx, map[int]domain.Offset{0: 6, 1: 6}))
	require.Equal(t, []domain.Offset{7, 0}, l.positions("p"))
	run(t, l.Run)
	require.Eventually(t, func() bool {
		m.Leases()
		return m.Commit(ctx, map[int]domain.Offset{1: 7}) == nil
	}, timeout, 10*time.Millisecond)
	require.Equal(t, []domain.Offset{7, 8}, l.positions("p"))
}

// If a broker does not renew a member's leases, the member may have lost them. So it delivers nothing until the broker
// has polled again.
func TestG7GroupSilence_Long(t *testing.T) {
	t.Parallel()
	l := newLab(t) // this broker renews nothing
	l.publish(10)
	m := l.join(domain.SubscribeRequest{Partitions: 2, Start: earliest, Member: "a"})
	require.True(t, m.IsAlive())
	require.Eventually(t, func() bool { return !m.IsAlive() }, timeout, 100*time.Millisecond)
	var left time.Duration
	require.NoError(t, l.pool.QueryRow(ctx, `select min(leased_until) - clock_timestamp() from leat.point_cursors`).Scan(&left))
	require.Positive(t, left, "it noticed before others may have")
	run(t, l.Run)
	require.Eventually(t, m.IsAlive, timeout, 10*time.Millisecond)

	// Simulate a failover to an older database state: make a poll fail, then clear the member's leases. The member must
	// reacquire its partitions.
	exec := func(sql string) {
		_, err := l.pool.Exec(ctx, sql)
		require.NoError(t, err)
	}
	exec(`alter table leat.point_cursors rename to hidden`)
	require.Eventually(t, func() bool { return !m.IsAlive() }, 5*time.Second, time.Millisecond)
	exec(`update leat.hidden set owner = null, lease = 0`)
	exec(`alter table leat.hidden rename to point_cursors`)
	require.Eventually(t, m.IsAlive, timeout, 10*time.Millisecond)
	require.Eventually(t, func() bool { return len(m.Leases()) == 2 }, timeout, 10*time.Millisecond)
	require.Len(t, l.shares(), 2)
}

// A killed broker no longer renews the leases of its members. Other members get their
// partitions within about ten seconds.
func TestGroupOfDeadBroker_Long(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	l.publish(10)
	dead := l.another()
	stop := run(t, dead.Run)
	lost := dead.join(domain.SubscribeRequest{Partitions: 4, Start: earliest, Member: "a"})
	kept := l.join(domain.SubscribeRequest{Member: "b"})
	var committed int
	require.Eventually(t, func() bool { return len(lost.Leases()) == 2 && len(kept.Leases()) == 2 }, timeout, time.Millisecond)
	for p := range lost.Leases() {
		committed = p
		require.NoError(t, lost.Commit(ctx, map[int]domain.Offset{p: 4}))
	}
	lost.Forget()
	stop()
	died := time.Now()
	// The leases end at different times.
	_, err := l.pool.Exec(ctx, `update leat.point_cursors c
		set leased_until = (select e.until from leat_core.lease_end(c.owner, c.leased_until) e) - interval '3 s' where partition = $1`, committed)
	require.NoError(t, err)
	require.Eventually(t, func() bool { return len(kept.Leases()) == 4 }, timeout, 10*time.Millisecond)
	require.Less(t, time.Since(died), 20*time.Second)
	next, err := kept.Next()
	require.NoError(t, err)
	require.EqualValues(t, 5, next[committed], "behind the last commit")
}

// A member that crashes while it waits for a partition does not get it any more. The living
// members soon have all partitions, also if another member gives some up.
func TestGroupOfDeadSuccessors(t *testing.T) {
	t.Parallel()
	l := newLab(t).running(t)
	owner := l.join(domain.SubscribeRequest{Partitions: 4, Start: earliest, Member: "owner"})
	dead := l.join(domain.SubscribeRequest{Member: "dead"})
	waits := func() (does bool) {
		err := l.pool.QueryRow(ctx, `select bool_or((successor).member = 'dead') from leat.point_cursors`).Scan(&does)
		require.NoError(t, err)
		return does
	}
	require.Eventually(t, waits, timeout, time.Millisecond)
	dead.Forget()
	kept := l.join(domain.SubscribeRequest{Member: "kept"})
	owner.Leave()
	left := time.Now()
	require.Eventually(t, func() bool { return len(kept.Leases()) == 4 }, timeout, time.Millisecond)
	require.Less(t, time.Since(left), 8*time.Second, "sooner than a lease ends")
}

// G7: the members of a group with two brokers join, leave and crash. Each message of each
// partition is processed and committed once, in order.
func TestG7GroupUnderChurn_Long(t *testing.T) {
	t.Parallel()
	const partitions, keys = 8, 500
	messages := dbtest.Rounds(5_000, 10_000)
	l := newLab(t).running(t)
	other := l.another().running(t)
	l.publish(messages)
	l.declareGroup(partitions)
	g := &group{offsets: make([][]domain.Offset, partitions), ranges: make([][]span, partitions)}
	for offset := range domain.Offset(messages) {
		p := replication.PartitionOf(fmt.Sprint("key", int(offset)*7919%keys), partitions)
		g.offsets[p] = append(g.offsets[p], offset)
	}
	var wait sync.WaitGroup
	for i := range 3 {
		wait.Go(func() {
			random := rand.New(rand.NewPCG(uint64(i), 5))
			for life := 0; !g.done(); life++ {
				g.live([]lab{l, other}[random.IntN(2)], fmt.Sprintf("m%d-%d", i, life), random)
			}
		})
	}
	wait.Wait()
	for p, ranges := range g.ranges {
		slices.SortFunc(ranges, func(a, b span) int { return int(a.from - b.from) })
		next := domain.Offset(0)
		for _, r := range ranges {
			require.Equal(t, next, r.from, "partition %d: %v", p, ranges)
			next = r.to
		}
		require.EqualValues(t, len(g.offsets[p]), next, "all of partition %d", p)
	}
	l.verify()
}

func (l lab) declareGroup(partitions int) {
	l.t.Helper()
	_, err := l.Declare(ctx, "test", "s", "p", partitions, earliest)
	require.NoError(l.t, err)
}

// span is the range of one commit, counted in messages of the partition.
type span struct{ from, to domain.Offset }

// group has the messages that members have processed and committed.
type group struct {
	offsets [][]domain.Offset // message offsets, by partition

	mu     sync.Mutex
	ranges [][]span
	count  int
}

func (g *group) done() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	total := 0
	for _, o := range g.offsets {
		total += len(o)
	}
	return g.count >= total
}

// index returns how many messages of a partition are before an offset.
func (g *group) index(p int, offset domain.Offset) int {
	i, _ := slices.BinarySearch(g.offsets[p], offset)
	return i
}

// live runs one member from its join until it leaves or crashes.
func (g *group) live(l lab, name string, random *rand.Rand) {
	m := l.join(domain.SubscribeRequest{Member: name})
	at, leases := map[int]int{}, map[int]domain.Position{}
	for range 5 + random.IntN(20) {
		next, err := m.Next()
		if err != nil {
			l.t.Error("a member ended:", err)
			break
		}
		now := m.Held()
		for p := range leases {
			if now[p] != leases[p] {
				delete(at, p)
			}
		}
		for p, id := range now {
			if leases[p] != id {
				at[p] = g.index(p, next[p])
			}
		}
		leases = now
		if len(now) == 0 {
			select { // wait until other members have given up their partitions
			case <-m.Changed():
			case <-time.After(50 * time.Millisecond):
			}
		}
		g.work(l, m, at, 1+random.IntN(20))
		if g.done() {
			break
		}
	}
	if random.IntN(3) > 0 {
		m.Leave()
		return
	}
	m.Forget()
	if err := l.crash(name); err != nil {
		l.t.Error(err)
	}
}

// work processes some messages of each partition, and commits them one by one.
func (g *group) work(l lab, m replication.Member, at map[int]int, n int) {
	for p, from := range at {
		to := min(from+n, len(g.offsets[p]))
		if from == to {
			continue
		}
		err := m.Commit(ctx, map[int]domain.Offset{p: g.offsets[p][to-1]})
		if err != nil {
			refused(l.t, domain.PointTaken, err)
			delete(at, p)
			continue
		}
		at[p] = to
		g.mu.Lock()
		g.ranges[p] = append(g.ranges[p], span{domain.Offset(from), domain.Offset(to)})
		g.count += to - from
		g.mu.Unlock()
	}
}

// After a crash of PostgreSQL, all members keep their partitions and positions, and
// all commits are still there.
func TestMembersComeBackAfterCrash_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, nil)
	pool, err := dbtest.Connect(ctx, server.URL())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	declareStream(t, pool)
	l := lab{t, pool, replication.NewPoints(replication.PointsConfig{Pool: pool, Logger: quiet})}.running(t)
	other := l.another().running(t)
	l.publish(100)
	alone := l.join(domain.SubscribeRequest{Point: "alone", Start: earliest})
	members := []replication.Member{
		l.join(domain.SubscribeRequest{Partitions: 4, Start: earliest, Member: "a"}),
		l.join(domain.SubscribeRequest{Member: "b"}),
		other.join(domain.SubscribeRequest{Member: "c"}),
	}
	require.NoError(t, alone.Commit(ctx, map[int]domain.Offset{0: 9}))
	shared := func() bool {
		shared := l.settled()
		for _, m := range members {
			next, err := m.Next()
			shared = shared && err == nil && len(next) > 0 && len(next) == counts(l.shares())[m.Name()]
		}
		return shared
	}
	require.Eventually(t, shared, timeout, 10*time.Millisecond)
	leases, before := alone.Leases(), l.shares()

	server.Kill()
	committing := make(chan error, 1)
	go func() { committing <- alone.Commit(ctx, map[int]domain.Offset{0: 19}) }()
	require.NoError(t, server.Restart(ctx))
	require.NoError(t, <-committing, "it was tried again until the server was back")
	require.Eventually(t, func() bool { return members[0].IsAlive() && members[1].IsAlive() && members[2].IsAlive() && shared() }, timeout, 10*time.Millisecond)
	require.Equal(t, before, l.shares())
	require.Equal(t, leases, alone.Leases(), "it reads on")
	require.Equal(t, []domain.Offset{20}, l.positions("alone"))
	require.NoError(t, alone.Commit(ctx, map[int]domain.Offset{0: 29}))
	newer := other.join(domain.SubscribeRequest{Point: "alone"})
	require.EqualValues(t, 30, nextOf(t, newer))
	refused(t, domain.PointTaken, ends(t, alone))
}

// After a crash, the database may have an unconfirmed commit, or lack a confirmed one. Readers continue from their
// positions, and get no message twice. If the database no longer knows a reader, a reader without a group has to
// reconnect, and a group member gets new leases.
func TestMembersComeBackInTheMiddle(t *testing.T) {
	t.Parallel()
	for _, next := range []domain.Offset{13, 2, 20, 50} {
		t.Run(next.String(), func(t *testing.T) {
			t.Parallel()
			l := newLab(t)
			l.publish(100)
			alone := l.join(domain.SubscribeRequest{Point: "alone", Start: earliest})
			group := l.join(domain.SubscribeRequest{Point: "group", Partitions: 2, Start: earliest})
			require.NoError(t, alone.Commit(ctx, map[int]domain.Offset{0: 9}))
			require.NoError(t, group.Commit(ctx, map[int]domain.Offset{0: 9, 1: 9}))
			release := l.hold(`select from leat.point_cursors for update`)
			for _, last := range []domain.Offset{12, 19} {
				short, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
				require.ErrorIs(t, alone.Commit(short, map[int]domain.Offset{0: last}), context.DeadlineExceeded)
				require.ErrorIs(t, group.Commit(short, map[int]domain.Offset{0: last, 1: last}), context.DeadlineExceeded)
				cancel()
			}
			leases, shared := alone.Leases(), group.Leases()
			release()
			exec := func(sql string, args ...any) {
				_, err := l.pool.Exec(ctx, sql, args...)
				require.NoError(t, err)
			}
			exec(`update leat.point_cursors set next_offset = $1`, next)
			if next == 50 {
				exec(`update leat.point_cursors set owner = null, lease = 0`)
				run(t, l.Run)
				refused(t, domain.DatabaseUnavailable, ends(t, alone))
				require.Eventually(t, func() bool {
					now := group.Leases()
					return len(now) == 2 && !maps.Equal(shared, now)
				}, timeout, 5*time.Millisecond)
				require.Equal(t, map[int]domain.Offset{0: 50, 1: 50}, must(group.Next()))
				return
			}
			run(t, l.Run)
			require.NoError(t, group.Commit(ctx, map[int]domain.Offset{0: 29, 1: 29}))
			require.NoError(t, alone.Commit(ctx, map[int]domain.Offset{0: 29}))
			require.Equal(t, leases, alone.Leases())
			require.Equal(t, shared, group.Leases())
			require.Equal(t, []domain.Offset{30}, l.positions("alone"))
			require.Equal(t, []domain.Offset{30, 30}, l.positions("group"))
		})
	}
}
