package client

import (
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"

	"leat/api"
	"leat/eventstore/domain"
)

// Snapshots says how UpdateState derives the state of a key from its events, and where it keeps snapshots of that state.
type Snapshots[S any] struct {
	// Stream is a versioned stream that has the snapshots, under the keys of their entities. Use a new one when Fold or S changes.
	Stream string
	// Every is the number of events after which a new snapshot is stored. Default: 100.
	Every int
	// Fold returns the state after an event. It starts with the zero value, and may change the state that it gets.
	Fold func(state S, event api.StreamMessage) (S, error)
}

// isDue reports whether so many events call for a new snapshot.
func (s Snapshots[S]) isDue(events int) bool {
	return s.Stream != "" && events >= positiveOr(s.Every, 100)
}

func (s Snapshots[S]) foldAll(state S, events []api.StreamMessage) (_ S, err error) {
	for i := 0; err == nil && i < len(events); i++ {
		state, err = s.Fold(state, events[i])
	}
	return state, err
}

// storedSnapshot is the payload of a snapshot, which is the same in all clients.
type storedSnapshot[S any] struct {
	Version int64  `json:"version"`
	State   S      `json:"state"`
	Basis   string `json:"basis,omitempty"`
}

// UpdateState is UpdateWith for a callback that decides on the key's state. It folds only the events after the key's latest
// snapshot, and stores a new snapshot when there are enough of them. The state has to survive encoding as JSON. If a snapshot
// cannot be stored, that is logged to slog.Default(), and the update still succeeds.
func UpdateState[S any](
	ctx context.Context, c *Client, stream, key string, snapshots Snapshots[S], config UpdateConfig, decide func(state S) ([]api.Message, error),
) (api.PublishResult, error) {
	if snapshots.Stream == "" {
		return api.PublishResult{}, errSnapshotsConfig
	}
	return updateState(ctx, c, stream, key, snapshots, config, func(_ KeyHistory, state S) ([]api.Message, error) { return decide(state) })
}

var errSnapshotsConfig = errors.New("update state: it needs Snapshots with a Fold and a Stream of their own, and no config.Snapshot")

// updateState implements UpdateState. Without a Stream in snapshots, it folds all events.
func updateState[S any](
	ctx context.Context, c *Client, stream, key string, snapshots Snapshots[S], config UpdateConfig, decide func(KeyHistory, S) ([]api.Message, error),
) (_ api.PublishResult, err error) {
	if snapshots.Stream == stream || snapshots.Fold == nil || config.Snapshot != nil {
		return api.PublishResult{}, errSnapshotsConfig
	}
	var latest api.KeyPage
	if snapshots.Stream != "" {
		latest, _, err = retryUnknownOutcome(ctx, func() (api.KeyPage, error) {
			return c.ReadKey(ctx, snapshots.Stream, key, KeyFilter{Backwards: true, Limit: 1})
		})
	}
	if err != nil {
		return api.PublishResult{}, err
	}
	if last := new(storedSnapshot[S]); len(latest.Messages) > 0 && Decode(latest.Messages[0].Content, last) == nil && last.Version > 0 {
		config.Snapshot = &Snapshot{Version: last.Version, Basis: last.Basis}
	}
	var (
		fresh    api.Message
		unstored error
	)
	result, err := c.UpdateWith(ctx, stream, key, config, func(h KeyHistory) (_ []api.Message, err error) {
		fresh, unstored = api.Message{}, nil // that of an earlier attempt may have data that has been erased since
		var s storedSnapshot[S]
		if h.Snapshot != nil { // decode anew, because an earlier attempt may have changed the state
			err = Decode(latest.Messages[0].Content, &s)
		}
		if err == nil {
			s.State, err = snapshots.foldAll(s.State, h.Messages)
		}
		if err != nil {
			return nil, err
		}
		// A snapshot of a trimmed history would hide the gap from later updates.
		if snapshots.isDue(len(h.Messages)) && !slices.ContainsFunc(h.Gaps, isRetentionGap) {
			fresh, unstored = encodeSnapshot(storedSnapshot[S]{h.Version, s.State, h.Basis})
		}
		return decide(h, s.State)
	})
	if err == nil && unstored == nil && fresh.Payload != nil {
		fresh.RoutingKey, fresh.ExpectedVersion = key, &latest.Version
		storing, cancel := context.WithTimeout(WithCauses(ctx), appendAttemptTimeout)
		defer cancel()
		_, unstored = c.Publish(storing, snapshots.Stream, fresh)
	}
	if unstored != nil && !hasErrorCode(unstored, domain.VersionConflict) { // after a conflict, a concurrent update has stored one
		slog.WarnContext(ctx, "the snapshot was not stored", "stream", snapshots.Stream, "error", unstored)
	}
	return result, err
}

// encodeSnapshot refuses a state that would come back different, such as one with unexported fields.
func encodeSnapshot[S any](s storedSnapshot[S]) (api.Message, error) {
	m, err := Encode(s, "")
	var decoded storedSnapshot[S]
	if err == nil && (Decode(api.Content{Payload: m.Payload}, &decoded) != nil || !reflect.DeepEqual(s, decoded)) {
		err = errors.New("the state is not the same after encoding it as JSON")
	}
	return m, err
}
