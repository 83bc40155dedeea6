package integration_test

import (
	"encoding/json"
	"errors"
	"maps"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
)

func withVersionedStreams(t *testing.T, names ...string) *client.Client {
	t.Helper()
	leat := setup(t)
	declareVersioned(t, leat, names...)
	return leat
}

func declareVersioned(t *testing.T, leat *client.Client, names ...string) {
	t.Helper()
	for _, name := range names {
		_, err := leat.DeclareChannel(t.Context(), name, api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{Versioned: new(true)}})
		require.NoError(t, err)
	}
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
	require.ErrorContains(t, err, "Clone: func(state map[string]int64) map[string]int64")
	cache, err := client.NewEntityCache(leat, client.EntityCacheConfig[account]{Fold: fold, Initial: initial, Clone: maps.Clone[account]})
	require.NoError(t, err)
	snapshots := client.Snapshots[account]{Stream: "balances", Every: 1, Fold: fold, Initial: initial}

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

type plainCard struct {
	Events int `json:"events"`
}

type freezableCard struct {
	Events int  `json:"events"`
	Frozen bool `json:"frozen,omitempty"`
}

// cardOf returns the state that an update gets, and how many events it has folded. It stores a snapshot after every event.
func cardOf[S any](t *testing.T, leat *client.Client, key string, fold func(S) S) (card S, folded int, err error) {
	t.Helper()
	snapshots := client.Snapshots[S]{Stream: "states", Every: 1, Fold: func(card S, _ api.StreamMessage) (S, error) {
		folded++
		return fold(card), nil
	}}
	_, err = client.UpdateState(t.Context(), leat, "cards", key, snapshots, client.UpdateConfig{}, func(state S) ([]api.Message, error) {
		card = state
		return nil, nil
	})
	return card, folded, err
}

func TestUpdateNoticesANewFieldThatIsOmittedWhileZero(t *testing.T) {
	t.Parallel()
	broker := servertest.Start(t, server.Config{})
	leat := connect(t, broker.URL)
	declareVersioned(t, leat, "cards", "states")
	republish := func(key string) { // as a conversion by hand does, which loses the list of fields
		stored, err := leat.Load(t.Context(), "states", key)
		require.NoError(t, err)
		publishValue(t, leat, "states", key, stored.Messages[len(stored.Messages)-1].Payload)
	}
	freeze := func(c freezableCard) freezableCard { return freezableCard{c.Events + 1, true} }
	expect := func(key string, want freezableCard, wantFolded int) {
		card, folded, err := cardOf(t, leat, key, freeze)
		require.NoError(t, err, key)
		require.Equal(t, []any{want, wantFolded}, []any{card, folded}, key)
	}
	for _, key := range []string{"listed", "unlisted", "trimmed"} {
		publishValue(t, leat, "cards", key, "frozen")
		_, _, err := cardOf(t, leat, key, func(c plainCard) plainCard { return plainCard{c.Events + 1} })
		require.NoError(t, err)
	}
	republish("unlisted")
	for _, key := range []string{"listed", "unlisted"} {
		expect(key, freezableCard{1, true}, 1)
		expect(key, freezableCard{1, true}, 0)
	}

	publishValue(t, leat, "cards", "last", "opened")
	_, err := leat.AlterChannel(t.Context(), "cards", api.ChannelPatch{Policy: api.PolicyPatch{Retention: api.RetentionPatch{Messages: new(int64(1))}}})
	require.NoError(t, err)
	broker.RunTask("streams")
	_, _, err = cardOf(t, leat, "trimmed", freeze)
	require.ErrorIs(t, err, client.ErrHistoryTrimmed)
	require.ErrorContains(t, err, "(it lacks state.frozen). To convert")
	republish("trimmed")
	expect("trimmed", freezableCard{Events: 1}, 0)
}

func TestUpdateReplacesASnapshotOfAnotherType(t *testing.T) {
	t.Parallel()
	type before struct{ Events int }
	type after struct{ Events, Last int }
	leat, refusal := withVersionedStreams(t, "accounts", "balances"), errors.New("refused")
	publishValue(t, leat, "accounts", "ann", 7)
	old := client.Snapshots[before]{Stream: "balances", Every: 1, Fold: func(b before, _ api.StreamMessage) (before, error) {
		return before{b.Events + 1}, nil
	}}
	_, err := client.UpdateState(t.Context(), leat, "accounts", "ann", old, client.UpdateConfig{}, func(before) ([]api.Message, error) { return nil, nil })
	require.NoError(t, err)

	folded := 0
	snapshots := client.Snapshots[after]{Stream: "balances", Fold: func(a after, event api.StreamMessage) (after, error) {
		folded++
		a.Events++
		err := client.Decode(event.Content, &a.Last)
		return a, err
	}}
	for range 2 {
		_, err := client.UpdateState(t.Context(), leat, "accounts", "ann", snapshots, client.UpdateConfig{}, func(a after) ([]api.Message, error) {
			require.Equal(t, after{1, 7}, a)
			return nil, refusal
		})
		require.Same(t, refusal, err)
	}
	require.Equal(t, 1, folded)
}
