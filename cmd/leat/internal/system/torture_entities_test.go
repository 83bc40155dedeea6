//go:build unix

package system

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// entityStream has the prefix of the channels that logCheck leaves to their own workload.
const entityStream = scratchPrefix + "entities"

// entities updates keys through entity caches, while their events are erased. A key's state is the IDs of its events,
// and each event has the state that its writer has decided on. The log has to agree.
type entities struct {
	*torture
	keys   sync.Map // by message ID, because an erased event has no key
	caches []*client.EntityCache[[]domain.MessageID]
}

func (t *torture) startEntities(ctx context.Context, running *sync.WaitGroup) *entities {
	e := &entities{torture: t}
	_, err := t.clients[0].DeclareChannel(t.Context(), entityStream, api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{Versioned: new(true)}})
	require.NoError(t, err)
	for i, c := range t.clients {
		e.caches = append(e.caches, e.newCache(c))
		cache, r := e.caches[i], t.random(fmt.Sprint("entities ", i))
		running.Go(func() {
			for ; ctx.Err() == nil; t.pause(ctx, 50*time.Millisecond) {
				key := i // each writer has a key, and now and then takes another's
				if r.IntN(10) == 0 {
					key = r.IntN(len(t.clients))
				}
				e.update(ctx, cache, strconv.Itoa(key))
			}
		})
	}
	r := t.random("erase entities")
	running.Go(func() {
		for ; ctx.Err() == nil; t.pause(ctx, 300*time.Millisecond) {
			if t.mayErase() {
				e.erase(ctx, r)
			}
		}
	})
	return e
}

func (e *entities) newCache(c *client.Client) *client.EntityCache[[]domain.MessageID] {
	cache, err := client.NewEntityCache(c, client.EntityCacheConfig[[]domain.MessageID]{
		Fold: func(ids []domain.MessageID, event api.StreamMessage) ([]domain.MessageID, error) {
			return append(ids, event.MessageID), nil
		},
		Clone: slices.Clone[[]domain.MessageID],
	})
	require.NoError(e, err)
	return cache
}

// update returns the version of the new event, or 0 if there may be none.
func (e *entities) update(ctx context.Context, cache *client.EntityCache[[]domain.MessageID], key string) int64 {
	result, err := bounded(ctx, func(ctx context.Context) (api.PublishResult, error) {
		return cache.Update(ctx, entityStream, key, client.UpdateConfig{AllowErased: true}, func(ids []domain.MessageID) ([]api.Message, error) {
			defer clear(ids) // must not reach the cache
			event, err := client.Encode(ids, "")
			return []api.Message{event}, err
		})
	})
	if err != nil {
		e.refused(err)
		return 0
	}
	return result.Messages[0].Version
}

// erase erases some events of a key, and now and then all of them.
func (e *entities) erase(ctx context.Context, r *rand.Rand) {
	key, all := strconv.Itoa(r.IntN(len(e.clients))), r.IntN(5) == 0
	_, err := within(ctx, eraseWithin, func(ctx context.Context) (api.Erasure, error) {
		history, err := e.any(r).Load(ctx, entityStream, key)
		var request api.EraseRequest
		for _, m := range history.Messages {
			if all || r.IntN(4) == 0 {
				e.keys.Store(m.MessageID, key)
				request.MessageIDs = append(request.MessageIDs, m.MessageID)
			}
		}
		if request.MessageIDs == nil {
			return api.Erasure{}, err
		}
		return e.any(r).Erase(ctx, request, nil)
	})
	e.refused(err)
}

const outdatedKey = "outdated"

// outdateCache updates a key whose cached state has an erased event. A short round may not do that by chance, because
// few erasures complete between its faults.
func (e *entities) outdateCache() {
	cache := e.newCache(e.clients[0])
	e.advance(cache, outdatedKey, 2)
	history, err := e.clients[0].Load(e.Context(), entityStream, outdatedKey)
	require.NoError(e, err)
	first := history.Messages[0].MessageID
	e.keys.Store(first, outdatedKey)
	e.eraseAll([]domain.MessageID{first}, e.random("outdate a cache"))
	e.advance(cache, outdatedKey, 3)
}

// advance updates a key until it has reached a version.
func (e *entities) advance(cache *client.EntityCache[[]domain.MessageID], key string, to int64) {
	require.Eventually(e, func() bool { return e.update(e.Context(), cache, key) >= to }, timeout, time.Millisecond)
}

// check replays the log. Each event has to name exactly the events that its key had when it was appended.
func (e *entities) check() {
	e.Helper()
	e.outdateCache()
	live, checked, erased := map[string][]domain.MessageID{}, 0, 0
	for event, err := range e.clients[0].StreamEvents(e.Context(), client.EventsFilter{}) {
		require.NoError(e, err)
		switch id := domain.MessageID(event.Position); {
		case event.Kind == string(eventstore.MessageErased):
			for key, ids := range live {
				live[key] = slices.DeleteFunc(ids, func(id domain.MessageID) bool {
					return slices.Contains(event.Messages, id) || slices.ContainsFunc(event.Ranges, func(r [2]domain.MessageID) bool { return r[0] <= id && id <= r[1] })
				})
			}
		case event.Kind != string(eventstore.MessagePublished) || event.Channel != entityStream:
		case len(event.Bytes()) == 0:
			key, _ := e.keys.Load(id)
			live[fmt.Sprint(key)], erased = append(live[fmt.Sprint(key)], id), erased+1
		default:
			var seen []domain.MessageID
			require.NoError(e, json.Unmarshal(event.Bytes(), &seen))
			key := *event.RoutingKey
			if !slices.Equal(seen, live[key]) {
				e.violation(int64(id), "it was decided on the events %v of key %s, which had %v", seen, key, live[key])
			}
			live[key], checked = append(live[key], id), checked+1
		}
	}
	require.Greater(e, checked+erased, len(live[outdatedKey])+1, "the load has updated no entity")
	e.count("events of cached entities checked", checked)
	e.count("events of cached entities erased", erased)
}

// tortureRestores takes the database back to a backup, twice, under running brokers and caches. No other workload runs,
// because theirs are the guarantees that a restore breaks.
func tortureRestores(t *testing.T, seed uint64) {
	t.Helper()
	h := newTorture(t, seed, dbtest.Cluster(t, map[string]string{"fsync": "off"}))
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	e, r := h.startEntities(ctx, &running), h.random("restores")
	for round := range 2 {
		// A process sleeps through the restore, and another takes its key to the same version again, with other events.
		key, sleeper, other := fmt.Sprint("sleeper ", round), e.newCache(h.any(r)), e.newCache(h.any(r))
		e.advance(sleeper, key, 2)
		restore := h.backUp()
		e.advance(sleeper, key, 4)
		pauseFor(ctx, aWhile(r))
		restore()
		h.ready()
		e.advance(other, key, 4)
		e.advance(sleeper, key, 5)
		pauseFor(ctx, time.Second)
	}
	stop()
	running.Wait()
	e.check()
}

// backUp takes a base backup, and returns a function that puts it in the place of the running server.
func (t *torture) backUp() (restore func()) {
	t.Helper()
	run := func(name string, args ...string) {
		out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	var programs string
	require.Eventually(t, func() bool { // the pool may have connections to a server that was killed
		return t.pool.QueryRow(t.Context(), `select setting from pg_config where name = 'BINDIR'`).Scan(&programs) == nil
	}, timeout, 10*time.Millisecond)
	data, backup := filepath.Join(t.postgres.DataDir(), "pgdata"), filepath.Join(t.postgres.DataDir(), "backup")
	run(filepath.Join(programs, "pg_basebackup"), "--dbname", t.postgres.URL(), "--pgdata", backup, "--checkpoint", "fast", "--no-sync")
	require.NoError(t, os.WriteFile(filepath.Join(backup, "recovery.signal"), nil, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(backup, "postgresql.auto.conf"), []byte("restore_command = 'false'\n"), 0o600))
	info, err := os.Stat(data)
	require.NoError(t, err)
	run("chown", "-R", fmt.Sprint(info.Sys().(*syscall.Stat_t).Uid), backup)
	return func() {
		t.count("fault: restore a base backup", 1)
		t.postgres.Kill()
		require.NoError(t, os.RemoveAll(data))
		require.NoError(t, os.Rename(backup, data))
		require.NoError(t, t.postgres.Restart(t.Context()))
	}
}
