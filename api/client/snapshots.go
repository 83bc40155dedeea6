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

func (s Snapshots[S]) every() int { return positiveOr(s.Every, 100) }

// isDue reports whether so many events call for a new snapshot.
func (s Snapshots[S]) isDue(events int) bool {
	return s.Stream != "" && events >= s.every()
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
	if snapshots.Stream == "" || snapshots.Stream == stream || snapshots.Fold == nil || config.Snapshot != nil {
		return api.PublishResult{}, errSnapshotsConfig
	}
	name := entityName{stream, key}
	turn := c.turns.of(name)
	defer turn.leave()
	f := folding[S]{client: c, entityName: name, snapshots: snapshots, config: config}
	result, err := c.loadAndAppend(ctx, stream, key, config, turn.before(ctx, f.load), func(h KeyHistory) ([]api.Message, error) {
		state, err := f.fold(h)
		if err != nil {
			return nil, err
		}
		messages, err := decide(state)
		if err != nil {
			return nil, err
		}
		return messages, snapshots.check(func() (S, error) { return f.stateOf(h) }, key, h.Version, c.asStored(ctx, messages))
	})
	return result, f.finish(ctx, err)
}

var errSnapshotsConfig = errors.New("update state: it needs Snapshots with a Fold and a Stream of their own, and no config.Snapshot")

// folding is the part of the snapshots in one update. If they have no Stream, it folds all events.
type folding[S any] struct {
	entityName

	client    *Client
	snapshots Snapshots[S]
	config    UpdateConfig

	page     *api.KeyPage // the key's last message in the stream of snapshots, once that has been read
	latest   *Snapshot    // the version and the basis in that message, if it is a snapshot
	misfit   error        // why its state is no S
	unlisted bool         // it does not list the fields of its type, so a misfit may not show

	fresh    api.Message // a new snapshot
	unstored error       // why that could not be encoded
}

// load returns the key's history after the latest snapshot that can be used.
func (f *folding[S]) load(ctx context.Context) (KeyHistory, error) {
	after := func(snapshot *Snapshot) (KeyHistory, error) {
		return f.client.loadKeyAfterSnapshot(ctx, f.stream, f.key, snapshot, f.config.DedupID)
	}
	if f.page == nil && f.snapshots.Stream != "" {
		if err := f.readLatest(ctx); err != nil {
			return KeyHistory{}, err
		}
	}
	if f.misfit != nil {
		return after(nil)
	}
	history, err := after(f.latest)
	mayHaveAllEvents := history.First == 1 || history.PartlyErased
	if err != nil || history.Snapshot == nil || !f.unlisted || !mayHaveAllEvents {
		return history, err
	}
	whole, err := after(nil)
	if whole.isTrimmed() {
		return history, err
	}
	return whole, err
}

// readLatest reads the key's latest snapshot, and compares its type with S.
func (f *folding[S]) readLatest(ctx context.Context) error {
	page, err := f.client.ReadKey(ctx, f.snapshots.Stream, f.key, KeyFilter{Backwards: true, Limit: 1})
	if err != nil {
		return err
	}
	f.page = &page
	var last storedSnapshot[json.RawMessage]
	found := len(page.Messages) > 0 && Decode(page.Messages[0].Content, &last) == nil && last.Version > 0 && last.State != nil
	if !found {
		return nil
	}
	f.latest = &Snapshot{Version: last.Version, Basis: last.Basis}
	f.misfit = checkSnapshotFields[S](page.Messages[0].Content)
	now, then := fieldsOf(reflect.TypeFor[S]()), storedFields(page.Messages[0].Content)
	f.unlisted = now != nil && then == nil
	if f.misfit == nil && then != nil {
		f.misfit = now.checkAddedSince(then)
	}
	return nil
}

// stateOf returns a new state for a history from load, which no decision has changed.
func (f *folding[S]) stateOf(h KeyHistory) (S, error) {
	var s storedSnapshot[S]
	if h.Snapshot != nil {
		if err := Decode(f.page.Messages[0].Content, &s); err != nil {
			return s.State, err
		}
	} else if f.snapshots.Initial != nil {
		s.State = f.snapshots.Initial()
	}
	return f.snapshots.foldAll(s.State, h.Messages)
}

// fold returns the state of a history. It encodes a new snapshot now, before a decision can change the state.
func (f *folding[S]) fold(h KeyHistory) (S, error) {
	// That of an earlier attempt may have data that has been erased since.
	f.fresh = api.Message{}
	f.unstored = nil
	state, err := f.stateOf(h)
	// A snapshot would hide what retention has removed from later updates. An erasure still shows, in its basis.
	if err == nil && (f.needsReplacing() || f.snapshots.isDue(len(h.Messages))) && !h.isTrimmed() {
		f.fresh, f.unstored = encodeSnapshot(storedSnapshot[S]{h.Version, state, h.Basis})
	}
	return state, err
}

func (f *folding[S]) needsReplacing() bool { return f.misfit != nil || f.unlisted }

// finish stores the new snapshot, if there is one. It returns the update's error, with advice if a conversion would help.
func (f *folding[S]) finish(ctx context.Context, err error) error {
	if f.misfit != nil && errors.Is(err, ErrHistoryTrimmed) && f.wouldComplete(ctx) {
		return fmt.Errorf("%w, and its snapshot does not match the state's type (%s). "+convertAdvice, err, f.misfit.Error(), f.key, f.snapshots.Stream)
	}
	// Replace a snapshot even after a refusal, or an entity that refuses everything would be replayed for ever.
	if (err == nil || f.needsReplacing()) && f.unstored == nil && f.fresh.Payload != nil {
		f.fresh.RoutingKey = f.key
		f.fresh.ExpectedVersion = &f.page.Version
		storing, cancel := context.WithTimeout(WithCauses(ctx), stallSeconds*time.Second)
		defer cancel()
		_, f.unstored = f.client.Publish(storing, f.snapshots.Stream, f.fresh)
	}
	if f.unstored != nil && !hasErrorCode(f.unstored, domain.VersionConflict) { // a concurrent update has stored one, or an erasure has run
		slog.WarnContext(ctx, "the snapshot was not stored", "stream", f.snapshots.Stream, "error", f.unstored)
	}
	return err
}

const convertAdvice = `To convert the snapshot, load the last message of key %q in %s, change its "state" to the new type, ` +
	`keep the rest of its payload, and publish that to the same stream and key, without its headers`

// wouldComplete reports whether the latest snapshot is valid, and covers all that the key's history lacks. Only then does converting it help.
func (f *folding[S]) wouldComplete(ctx context.Context) bool {
	history, err := f.client.LoadAfter(ctx, f.stream, f.key, f.latest)
	return err == nil && f.config.checkComplete(history) == nil
}

// encodeSnapshot refuses a state that would come back different, such as one with unexported fields.
func encodeSnapshot[S any](s storedSnapshot[S]) (api.Message, error) {
	m, err := Encode(s, "")
	var decoded storedSnapshot[S]
	if err == nil && (Decode(api.Content{Payload: m.Payload}, &decoded) != nil || !reflect.DeepEqual(s, decoded)) {
		err = errors.New("the state is not the same after encoding it as JSON")
	}
	if fields := fieldsOf(reflect.TypeFor[S]()); err == nil && fields != nil {
		m.Headers, err = json.Marshal(snapshotHeaders{fields})
	}
	return m, err
}
