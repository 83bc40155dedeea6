package replication_test

import (
	"errors"
	"fmt"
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

// life is one subscription of a member, with the messages that it received from each
// partition.
type life struct {
	name      string
	committed []domain.Offset // committed offset of each partition before this subscription began
	delivered [][]domain.Offset
}

// churn is a group with two brokers, whose members join, leave and crash.
type churn struct {
	lab
	hubs       []*replication.Hub
	partitions int
	end        domain.Offset

	mu    sync.Mutex
	lives []*life
}

func (c *churn) done() bool {
	return !slices.ContainsFunc(c.positions("p"), func(next domain.Offset) bool { return next < c.end })
}

// live runs one member, from its subscription to its end.
func (c *churn) live(name string, random *rand.Rand) error {
	one := &life{name: name, committed: c.positions("p"), delivered: make([][]domain.Offset, c.partitions)}
	c.mu.Lock()
	c.lives = append(c.lives, one)
	c.mu.Unlock()
	sub, err := c.hubs[random.IntN(len(c.hubs))].Subscribe(ctx, domain.SubscribeRequest{
		Stream: "s", Point: "p", Member: name, Window: 50 + random.IntN(200),
	})
	if err != nil {
		return err
	}
	lasts := map[domain.Lease]domain.Offset{}
	for range 5 + random.IntN(25) {
		batch, err := sub.Next(ctx, 50*time.Millisecond)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		for i, m := range batch.Messages {
			p := replication.PartitionOf(m.RoutingKey, c.partitions)
			one.delivered[p] = append(one.delivered[p], m.Offset)
			lasts[batch.Leases[i]] = m.Offset
		}
		if random.IntN(4) == 0 {
			continue
		}
		for by, last := range lasts {
			err = sub.Commit(ctx, by, domain.StreamPosition{Offset: last})
			if err != nil && !errors.Is(err, &domain.Error{Code: domain.PointTaken}) {
				return fmt.Errorf("%s commits %d: %w", name, last, err)
			}
			delete(lasts, by)
		}
	}
	if random.IntN(3) > 0 {
		sub.Close()
		return nil
	}
	sub.Crash()
	return c.crash(name)
}

// commits returns the last offsets of a partition's commits from the log. The log does not
// show which member made a commit, because members of a broker share events.
func (c *churn) commits(partition int) []domain.Offset {
	c.t.Helper()
	rows, err := c.pool.Query(ctx, `
		select (e.data -> 'positions' ->> $1)::bigint from leat.events e
		where e.kind = 'point.committed' and e.data -> 'positions' ? $1 order by e.position`, fmt.Sprint(partition))
	require.NoError(c.t, err)
	lasts, err := pgx.CollectRows(rows, pgx.RowTo[domain.Offset])
	require.NoError(c.t, err)
	return lasts
}

// check compares the commits of a partition with the deliveries: a single member received
// all messages of a commit, in order.
func (c *churn) check(partition int, messages []domain.Offset) {
	c.t.Helper()
	for _, one := range c.lives {
		for _, offset := range one.delivered[partition] {
			require.GreaterOrEqual(c.t, offset, one.committed[partition], "%s got what was committed before", one.name)
		}
	}
	next := domain.Offset(0)
	for _, last := range c.commits(partition) {
		require.GreaterOrEqual(c.t, last, next, "partition %d goes back", partition)
		from, _ := slices.BinarySearch(messages, next)
		to, _ := slices.BinarySearch(messages, last+1)
		require.True(c.t, slices.ContainsFunc(c.lives, func(one *life) bool {
			return one.had(partition, messages[from:to])
		}), "nobody had what was committed from %d to %d of partition %d", next, last, partition)
		next = last + 1
	}
	require.Equal(c.t, c.end, next, "the end of partition %d", partition)
}

// had reports whether the member received these messages one after another.
func (o *life) had(partition int, messages []domain.Offset) bool {
	if len(messages) == 0 {
		return true
	}
	got := o.delivered[partition]
	at := lastIndex(got, messages[0])
	return at >= 0 && at+len(messages) <= len(got) && slices.Equal(messages, got[at:at+len(messages)])
}

// lastIndex returns the last index of an offset.
func lastIndex(list []domain.Offset, offset domain.Offset) int {
	for i, o := range slices.Backward(list) {
		if o == offset {
			return i
		}
	}
	return -1
}

// G7: three members with two brokers join, leave and crash. At any time, only one member has a key, and it gets the
// messages in order. No message is lost, and no committed message is redelivered.
func TestG7GroupOverBrokers_Long(t *testing.T) {
	t.Parallel()
	const partitions, keys = 8, 500
	messages := dbtest.Rounds(2_000, 10_000)
	l := newLab(t)
	c := &churn{lab: l, partitions: partitions, end: domain.Offset(messages)}
	for _, broker := range []lab{l.running(t), l.another().running(t)} {
		c.hubs = append(c.hubs, startHub(t, replication.HubConfig{Pool: l.pool, Points: broker.Points}))
	}
	l.declareGroup(partitions)
	byPartition := make([][]domain.Offset, partitions)
	for offset := range domain.Offset(messages) {
		p := replication.PartitionOf(fmt.Sprint(int(offset)*7919%keys), partitions)
		byPartition[p] = append(byPartition[p], offset)
	}
	var group sync.WaitGroup
	group.Go(func() {
		for first := 0; first < messages; first += 100 {
			_, err := l.pool.Exec(ctx, `
				select leat.publish_batch('s', array_fill('\x31'::bytea, array[100]),
				    array(select (g * 7919 % $2)::text from generate_series($1::integer, $1 + 99) g))`, first, keys)
			if err != nil {
				l.t.Error(err)
			}
		}
	})
	for i := range 3 {
		group.Go(func() {
			random := rand.New(rand.NewPCG(uint64(i), 7))
			for n := 0; !c.done() && !t.Failed(); n++ {
				if err := c.live(fmt.Sprintf("m%d-%d", i, n), random); err != nil {
					l.t.Error(err)
				}
			}
		})
	}
	group.Wait()
	t.Logf("%d lives", len(c.lives))
	for p := range partitions {
		c.check(p, byPartition[p])
	}
	l.verify()
}
