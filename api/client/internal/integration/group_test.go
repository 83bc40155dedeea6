package integration_test

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/domain"
)

const (
	groupPartitions = 8
	groupKeys       = 24
)

// group is a stream "s" with the consumers of the point "g". Message n has the payload n,
// and the key n modulo groupKeys.
type group struct {
	*testing.T
	*client.Client
	published int

	mu      sync.Mutex
	handled map[int]bool
	members map[string]*groupMember
}

type groupMember struct {
	stop     context.CancelFunc
	stopped  chan struct{}
	assigned []int
	handled  int
}

func newGroup(t *testing.T) *group {
	g := &group{T: t, Client: setup(t), handled: map[int]bool{}, members: map[string]*groupMember{}}
	_, err := g.DeclareChannel(t.Context(), "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	return g
}

func groupKey(n int) string { return fmt.Sprint("key ", n%groupKeys) }

// partitionOf returns the partition of a routing key, as documented.
func partitionOf(key string) int {
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(key)) // hash.Hash never returns an error
	return int(hash.Sum64() % groupPartitions)
}

// publish publishes 500 messages.
func (g *group) publish() {
	g.Helper()
	for range 10 {
		var r client.Batch
		for range 50 {
			r.Messages = append(r.Messages, api.Message{Payload: fmt.Append(nil, g.published), RoutingKey: groupKey(g.published)})
			g.published++
		}
		_, err := g.PublishBatch(g.Context(), "s", r)
		require.NoError(g, err)
	}
}

func (g *group) join(name string) {
	ctx, stop := context.WithCancel(g.Context())
	m := &groupMember{stop: stop, stopped: make(chan struct{})}
	g.mu.Lock()
	g.members[name] = m
	g.mu.Unlock()
	assigned := func(partitions []int) {
		g.mu.Lock()
		defer g.mu.Unlock()
		m.assigned = partitions
	}
	config := client.SubscribeConfig{
		Point: "g", Partitions: groupPartitions, Member: name, From: "earliest", Window: 50, Concurrency: 2, OnAssigned: assigned,
	}
	g.Cleanup(func() { g.leave(name) })
	go func() {
		defer close(m.stopped)
		assert.NoError(g, g.Subscribe(ctx, "s", config, func(_ context.Context, message client.Message) error {
			g.handle(m, message)
			return nil
		}), name)
	}()
}

// leave ends a member after the commit of its handled messages.
func (g *group) leave(name string) {
	m := g.members[name]
	m.stop()
	<-m.stopped
}

// handle records a message, and checks that all earlier messages of its key were handled.
func (g *group) handle(m *groupMember, message client.Message) {
	n, err := strconv.Atoi(string(message.Payload))
	g.mu.Lock()
	defer g.mu.Unlock()
	assert.NoError(g, err)
	assert.EqualValues(g, n, message.Offset)
	assert.Equal(g, groupKey(n), message.RoutingKey)
	if n >= groupKeys {
		assert.True(g, g.handled[n-groupKeys], "%d comes before %d", n, n-groupKeys)
	}
	g.handled[n] = true
	m.handled++
}

// shared waits until these members have all partitions, and each of them has at least one.
func (g *group) shared(names ...string) {
	g.Helper()
	require.Eventually(g, func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		var all []int
		for _, name := range names {
			if len(g.members[name].assigned) == 0 {
				return false
			}
			all = append(all, g.members[name].assigned...)
		}
		slices.Sort(all)
		return len(all) == groupPartitions && len(slices.Compact(all)) == groupPartitions
	}, timeout, time.Millisecond, "%v", names)
}

// commits returns, for each partition, the offset recorded by each of its commit events in the log.
func (g *group) commits() (ends [groupPartitions][]int) {
	g.Helper()
	filter := client.EventsFilter{Channel: "s", Kinds: []domain.Kind{eventstore.PointCommitted}}
	for event, err := range g.StreamEvents(g.Context(), filter) {
		require.NoError(g, err)
		var data struct{ Positions map[int]int }
		require.NoError(g, json.Unmarshal(event.Data, &data))
		for partition, last := range data.Positions {
			ends[partition] = append(ends[partition], last)
		}
	}
	return ends
}

// committed reports whether all messages are committed. It fails the test if a committed
// message was not handled before.
func (g *group) committed() bool {
	g.Helper()
	point, err := g.Point(g.Context(), "s", "g")
	require.NoError(g, err)
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range point.Partitions {
		for n := range int(p.Next) {
			if partitionOf(groupKey(n)) == p.Partition {
				require.True(g, g.handled[n], "%d was committed and not handled", n)
			}
		}
	}
	return int(point.Next) == g.published
}

// G7: three members share a stream. One member leaves and another joins while messages
// arrive. The messages of each key are handled in order, no message is lost, and no message
// is committed twice.
func TestG7GroupOfClients(t *testing.T) {
	t.Parallel()
	g := newGroup(t)
	g.join("a")
	g.join("b")
	g.join("c")
	g.shared("a", "b", "c")
	g.publish()
	g.leave("a")
	g.committed()
	g.publish()
	g.join("d")
	g.publish()
	g.shared("b", "c", "d")
	g.publish()
	require.Eventually(t, g.committed, timeout, 10*time.Millisecond)
	for _, name := range []string{"b", "c", "d"} {
		g.leave(name)
		require.NotZero(t, g.members[name].handled, name)
	}
	require.Len(t, g.handled, g.published)
	for partition, ends := range g.commits() {
		next := 0
		for _, last := range ends {
			require.GreaterOrEqual(t, last, next, "partition %d: committed twice", partition)
			next = last + 1
		}
		require.Equal(t, g.published, next, "the end of partition %d", partition)
	}
}
