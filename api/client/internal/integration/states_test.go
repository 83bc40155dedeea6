package integration_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

func withVersionedStreams(t *testing.T, names ...string) *client.Client {
	t.Helper()
	leat := setup(t)
	for _, name := range names {
		_, err := leat.DeclareChannel(t.Context(), name, api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{Versioned: new(true)}})
		require.NoError(t, err)
	}
	return leat
}

func oneEvent(payload any) ([]api.Message, error) {
	event, err := client.Encode(payload, "")
	return []api.Message{event}, err
}

func TestUpdateNamesTheEventThatItsFoldCannotDecode(t *testing.T) {
	t.Parallel()
	leat := withVersionedStreams(t, "accounts", "balances")
	for _, amount := range []any{1, "2", 3} {
		publishValue(t, leat, "accounts", "ann", amount)
	}
	update := func(decode func(api.Content, any) error) []error {
		snapshots := client.Snapshots[int]{Stream: "balances", Fold: func(_ int, event api.StreamMessage) (int, error) {
			return 0, decode(event.Content, new(int))
		}}
		cache, err := client.NewEntityCache(leat, client.EntityCacheConfig[int]{Fold: snapshots.Fold})
		require.NoError(t, err)
		decide := func(int) ([]api.Message, error) { return oneEvent(4) }
		_, cached := cache.Update(t.Context(), "accounts", "ann", client.UpdateConfig{}, decide)
		_, loaded := client.UpdateState(t.Context(), leat, "accounts", "ann", snapshots, client.UpdateConfig{}, decide)
		return []error{cached, loaded}
	}
	for _, err := range update(client.Decode) {
		require.ErrorContains(t, err, `fold version 2 of key "ann": decode payload: `)
		require.ErrorAs(t, err, new(*json.UnmarshalTypeError))
	}
	for _, own := range []error{errors.New("closed"), json.Unmarshal([]byte("{"), new(int))} {
		for _, err := range update(func(api.Content, any) error { return own }) {
			require.Same(t, own, err)
		}
	}
}

func TestUpdateStoresNoEventThatItsFoldRefuses(t *testing.T) {
	t.Parallel()
	type account = map[string]int64
	leat, overdrawn := withVersionedStreams(t, "accounts", "balances"), errors.New("overdrawn")
	initial := func() account { return account{"balance": 100} }
	fold := func(a account, event api.StreamMessage) (account, error) {
		require.Greater(t, int64(event.MessageID), a["id"])
		require.Equal(t, a["version"]+1, event.Version)
		var amount int64
		err := client.Decode(event.Content, &amount)
		a["id"], a["version"], a["balance"] = int64(event.MessageID), event.Version, a["balance"]+amount
		if a["balance"] < 0 {
			err = overdrawn
		}
		return a, err
	}
	_, err := client.NewEntityCache(leat, client.EntityCacheConfig[account]{Fold: fold, Initial: initial})
	require.ErrorContains(t, err, "Clone")
	cache, err := client.NewEntityCache(leat, client.EntityCacheConfig[account]{Fold: fold, Initial: initial, Clone: maps.Clone[account], Strict: true})
	require.NoError(t, err)
	snapshots := client.Snapshots[account]{Stream: "balances", Every: 1, Fold: fold, Initial: initial, Strict: true}

	for _, key := range []string{"cached", "loaded"} {
		book := func(amount any) (err error) {
			decide := func(a account) ([]api.Message, error) {
				clear(a) // must not reach the check
				return oneEvent(amount)
			}
			if key == "cached" {
				_, err = cache.Update(t.Context(), "accounts", key, client.UpdateConfig{}, decide)
			} else {
				_, err = client.UpdateState(t.Context(), leat, "accounts", key, snapshots, client.UpdateConfig{}, decide)
			}
			return err
		}
		require.NoError(t, book(-40))
		require.ErrorContains(t, book(0.5), "not stored")
		require.NoError(t, book(-40))
		require.ErrorIs(t, book(-40), overdrawn)
		require.NoError(t, book(-20))
		history, err := leat.Load(t.Context(), "accounts", key)
		require.NoError(t, err)
		require.Len(t, history.Messages, 3)
	}
}

// A fold may close an entity by failing at its last event, so by default only an event that it cannot decode is refused.
func TestUpdateStoresAnEventThatClosesItsEntity(t *testing.T) {
	t.Parallel()
	leat, closed := withVersionedStreams(t, "accounts", "balances"), errors.New("closed")
	unmarshal := func(c api.Content, into any) error { return json.Unmarshal(c.Payload, into) }
	for name, decode := range map[string]func(api.Content, any) error{"Decode": client.Decode, "Unmarshal": unmarshal} {
		snapshots := client.Snapshots[int]{Stream: "balances", Fold: func(balance int, event api.StreamMessage) (amount int, err error) {
			if err := decode(event.Content, &amount); err != nil {
				return 0, fmt.Errorf("booking: %w", err)
			}
			if amount == 0 {
				return 0, closed
			}
			return balance + amount, nil
		}}
		cache, err := client.NewEntityCache(leat, client.EntityCacheConfig[int]{Snapshots: snapshots})
		require.NoError(t, err)
		for _, cached := range []bool{false, true} {
			key := fmt.Sprint(name, cached)
			book := func(amount any) (err error) {
				decide := func(int) ([]api.Message, error) { return oneEvent(amount) }
				if cached {
					_, err = cache.Update(t.Context(), "accounts", key, client.UpdateConfig{}, decide)
				} else {
					_, err = client.UpdateState(t.Context(), leat, "accounts", key, snapshots, client.UpdateConfig{}, decide)
				}
				return err
			}
			require.NoError(t, book(1), key)
			require.ErrorContains(t, book(0.5), "not stored", key)
			require.NoError(t, book(0), key)
			require.ErrorIs(t, book(1), closed, key)
		}
	}
}

type limits struct {
	credit int
	shops  map[string]int
	now    func() time.Time
}

// The client remembers which package-level data has changed, so each run of the test takes unused limits.
var (
	packageLimits [5000]limits
	usedLimits    int
)

func unusedLimits() *limits {
	usedLimits++
	packageLimits[usedLimits] = limits{100, map[string]int{}, time.Now}
	return &packageLimits[usedLimits]
}

func TestPackageLevelDataThatChangesIsNoConstant(t *testing.T) {
	t.Parallel()
	leat, constant := withVersionedStreams(t, "cards"), unusedLimits()
	_, err := leat.Append(t.Context(), "cards", "ann", 0, api.Message{Payload: []byte("0")})
	require.NoError(t, err)
	var config client.UpdateConfig
	update := func(l *limits, change func(*limits)) error {
		config.Snapshot = &client.Snapshot{Version: 1, State: []*limits{constant, l}}
		_, err := leat.UpdateWith(t.Context(), "cards", "ann", config, func(h client.KeyHistory) ([]api.Message, error) {
			state, _ := h.Snapshot.State.([]*limits)
			require.Same(t, constant, state[0])
			change(state[1])
			return oneEvent(state[1].credit)
		})
		return err
	}
	spent, raised, deep, both := unusedLimits(), unusedLimits(), unusedLimits(), unusedLimits()
	for range 2 {
		require.NoError(t, update(spent, func(l *limits) { l.credit -= 70 }))
		require.NoError(t, update(raised, func(*limits) { raised.credit = 500 }))
		require.ErrorContains(t, update(deep, func(l *limits) { l.shops["a"]++ }), "*integration_test.limits")
		require.ErrorContains(t, update(both, func(l *limits) { l.credit--; both.credit = 500 }), "WithClone")
	}
	require.Equal(t, []int{100, 500, 500}, []int{spent.credit, raised.credit, both.credit})

	reloaded := unusedLimits()
	require.Panics(t, func() { _ = update(reloaded, func(*limits) { panic("a bug") }) })
	reloaded.credit = 7
	require.NoError(t, update(reloaded, func(*limits) {}))

	config = config.WithClone(func(any) any { return []*limits{constant, new(*both)} })
	require.NoError(t, update(both, func(l *limits) { l.credit-- }))
	history, err := leat.Load(t.Context(), "cards", "ann")
	require.NoError(t, err)
	var stored []string
	for _, event := range history.Messages {
		stored = append(stored, string(event.Payload))
	}
	require.Equal(t, []string{"0", "30", "100", "30", "500", "7", "499"}, stored)
}
