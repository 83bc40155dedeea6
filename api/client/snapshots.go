package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// Snapshots says how UpdateState derives the state of a key from its events, and where it keeps snapshots of that state.
type Snapshots[S any] struct {
	// Stream is a versioned stream that has the snapshots, under the keys of their entities. Use a new one when Fold changes.
	// A snapshot whose fields do not match S is ignored and replaced.
	Stream string
	// Every is the number of events after which a new snapshot is stored. Default: 100.
	Every int
	// Fold returns the state after an event. It may change the state that it gets, but nothing else. It also checks new
	// events before they are stored, when their IDs, offsets, versions and times are provisional. If it returns an
	// error for one, none is stored.
	Fold func(state S, event api.StreamMessage) (S, error)
	// Initial returns a new state for a key, before its first event. Default: the zero value.
	Initial func() S
}

// isDue reports whether so many events call for a new snapshot.
func (s Snapshots[S]) isDue(events int) bool {
	return s.Stream != "" && events >= positiveOr(s.Every, 100)
}

// foldAll names an event that Decode has refused. It does not wrap the fold's own errors, which callers may compare with ==.
func (s Snapshots[S]) foldAll(state S, events []api.StreamMessage) (_ S, err error) {
	for _, event := range events {
		state, err = s.Fold(state, event)
		if err == nil {
			continue
		}
		if isPayloadError(err) {
			err = fmt.Errorf("fold version %d of key %q: %w", event.Version, event.RoutingKey, err)
		}
		return state, err
	}
	return state, nil
}

// check returns an error if Fold refuses one of the messages that are to follow a version. Once stored, that event would
// make every later update fail. fresh returns the state at that version, untouched by the decision.
func (s Snapshots[S]) check(fresh func() (S, error), key string, version int64, messages []api.Message) error {
	const beyondStored = 1 << 62 // a fold may insist on ascending IDs and offsets
	if err := validateMessageJSON(messages...); err != nil || len(messages) == 0 {
		return err
	}
	state, err := fresh()
	if err != nil {
		return err
	}
	for i := 0; err == nil && i < len(messages); i++ {
		id := beyondStored + domain.MessageID(i)
		state, err = s.Fold(state, eventOf(key, messages[i], api.Published{
			MessageID: id, OriginMessageID: id, Offset: new(domain.Offset(id)), Version: version + 1 + int64(i), PublishedAt: new(time.Now().UTC()),
		}))
	}
	if err != nil {
		return fmt.Errorf("the new events were not stored: fold: %w", err)
	}
	return nil
}

// storedSnapshot is the payload of a snapshot, which is the same in all clients.
type storedSnapshot[S any] struct {
	Version int64  `json:"version"`
	State   S      `json:"state"`
	Basis   string `json:"basis,omitempty"`
}

// UpdateState is UpdateWith for a callback that decides on the key's state. It folds only the events after the key's latest
// snapshot, and stores a new snapshot when there are enough of them. The state has to survive encoding as JSON. If a snapshot
// cannot be stored, that is logged to slog.Default(), and the update still succeeds. If Fold refuses a new event, nothing
// is stored.
func UpdateState[S any](
	ctx context.Context, c *Client, stream, key string, snapshots Snapshots[S], config UpdateConfig, decide func(state S) ([]api.Message, error),
) (api.PublishResult, error) {
	if snapshots.Stream == "" {
		return api.PublishResult{}, errSnapshotsConfig
	}
	return updateState(ctx, c, stream, key, snapshots, config, func(h KeyHistory, state S, refold func() (S, error)) ([]api.Message, error) {
		messages, err := decide(state)
		if err != nil {
			return nil, err
		}
		return messages, snapshots.check(refold, key, h.Version, c.asStored(ctx, messages))
	})
}

var errSnapshotsConfig = errors.New("update state: it needs Snapshots with a Fold and a Stream of their own, and no config.Snapshot")

// updateState implements UpdateState. Without a Stream in snapshots, it folds all events.
func updateState[S any](
	ctx context.Context, c *Client, stream, key string, snapshots Snapshots[S], config UpdateConfig,
	decide func(h KeyHistory, state S, refold func() (S, error)) ([]api.Message, error),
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
	snapshot, misfit := snapshotIn[S](latest)
	if misfit == nil {
		config.Snapshot = snapshot
	}
	var (
		fresh    api.Message
		unstored error
	)
	result, err := c.UpdateWith(ctx, stream, key, config, func(h KeyHistory) (_ []api.Message, err error) {
		// That of an earlier attempt may have data that has been erased since.
		fresh = api.Message{}
		unstored = nil
		fold := func() (S, error) {
			var s storedSnapshot[S]
			if h.Snapshot != nil { // decode anew, because a decision may have changed the state
				if err := Decode(latest.Messages[0].Content, &s); err != nil {
					return s.State, err
				}
			} else if snapshots.Initial != nil {
				s.State = snapshots.Initial()
			}
			return snapshots.foldAll(s.State, h.Messages)
		}
		state, err := fold()
		if err != nil {
			return nil, err
		}
		// A snapshot of an incomplete history would hide the gap from later updates.
		if (misfit != nil || snapshots.isDue(len(h.Messages))) && !h.isIncomplete() {
			fresh, unstored = encodeSnapshot(storedSnapshot[S]{h.Version, state, h.Basis})
		}
		return decide(h, state, fold)
	})
	if misfit != nil && errors.Is(err, ErrHistoryTrimmed) && c.wouldComplete(ctx, stream, key, snapshot) {
		return result, fmt.Errorf("%w, and its snapshot does not match the state's type (%s). "+convertAdvice, err, misfit.Error(), key, snapshots.Stream)
	}
	// Replace a misfit even after a refusal, or an entity that refuses everything would be replayed for ever.
	if (err == nil || misfit != nil) && unstored == nil && fresh.Payload != nil {
		fresh.RoutingKey = key
		fresh.ExpectedVersion = &latest.Version
		storing, cancel := context.WithTimeout(WithCauses(ctx), stallSeconds*time.Second)
		defer cancel()
		_, unstored = c.Publish(storing, snapshots.Stream, fresh)
	}
	if unstored != nil && !hasErrorCode(unstored, domain.VersionConflict) { // a concurrent update has stored one, or an erasure has run
		slog.WarnContext(ctx, "the snapshot was not stored", "stream", snapshots.Stream, "error", unstored)
	}
	return result, err
}

const convertAdvice = `To convert the snapshot, load the last message of key %q in %s, change its "state" to the new type, ` +
	`keep the rest of its payload, and publish that to the same stream and key`

// wouldComplete reports whether a snapshot is valid, and covers all that a key's history lacks. Only then does converting it help.
func (c *Client) wouldComplete(ctx context.Context, stream, key string, snapshot *Snapshot) bool {
	history, err := c.LoadAfter(ctx, stream, key, snapshot)
	return err == nil && !history.isIncomplete()
}

// snapshotIn returns the version and basis of the snapshot in a page, if there is one. If its state is no S, misfit says why.
func snapshotIn[S any](latest api.KeyPage) (_ *Snapshot, misfit error) {
	var last storedSnapshot[json.RawMessage]
	found := len(latest.Messages) > 0 && Decode(latest.Messages[0].Content, &last) == nil && last.Version > 0 && last.State != nil
	if !found {
		return nil, nil
	}
	return &Snapshot{Version: last.Version, Basis: last.Basis}, checkSnapshotFields[S](latest.Messages[0].Content)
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
