package archive

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/erasure"
	"leat/eventstore/internal/kinds"
	"leat/eventstore/wire"
)

// lastDropped returns the position up to which retention has dropped events, or 0.
func lastDropped(ctx context.Context, from Source) (eventstore.Position, error) {
	var dropped struct {
		To eventstore.Position `json:"to"`
	}
	for e, err := range from.Events(ctx, eventstore.LogDropped, 0) {
		if err = cmp.Or(err, json.Unmarshal(e.Data, &dropped)); err != nil {
			return 0, fmt.Errorf("ask what the log has dropped: %w", err)
		}
	}
	return dropped.To, nil
}

// planDropped adds edits for the events that the log has dropped, and that its erasures therefore could not plan.
func (m *Manifest) planDropped(ctx context.Context, from Source, dir storage.Store, x *erasures, selection erasure.Selection) (left Leftovers, err error) {
	dropped, err := lastDropped(ctx, from)
	if err != nil || len(m.Files) == 0 || dropped < m.Files[0].From {
		return left, err
	}
	return m.planUpTo(dir, dropped, x, selection)
}

// planUpTo adds edits for the events up to the position dropped.
func (m *Manifest) planUpTo(dir storage.Store, dropped eventstore.Position, x *erasures, selection erasure.Selection) (left Leftovers, err error) {
	s := &study{Subject: erasure.NewSubject(selection), recorded: x, requests: map[string]time.Time{}}
	for id := range x.messages {
		s.Add(id)
	}
	for _, f := range m.Files {
		if err := f.eachSealed(dir, s.learn); err != nil {
			return left, err
		}
	}
	if err := s.holdKeys(dir, m, &selection); err != nil {
		return left, err
	}
	plan := s.Plan(nil)
	x.add(plan.Edits, dropped)
	left.Sealed = plan.Sealed
	for _, m := range s.Messages() {
		if eventstore.Position(m.ID) > dropped {
			break
		}
		if x.messages[m.ID] == 0 {
			left.Copies = append(left.Copies, m.ID)
		}
		k := erasure.Key{Channel: m.Channel, Name: m.Key}
		if m.Version > 0 && m.Key != "" && !s.Holds(k) && !slices.Contains(left.Keys, k) {
			left.Keys = append(left.Keys, k)
		}
	}
	return left, nil
}

// study teaches a Subject an archive, in the order of the log.
type study struct {
	*erasure.Subject
	recorded *erasures
	requests map[string]time.Time // by stream: the time of its last request, if that has appended one of the messages
}

func (s *study) learn(e *wire.Event, limited bool) error {
	switch kind := eventstore.Kind(e.Kind); kind {
	case eventstore.MessagePublished, eventstore.MessageCopied:
		id := eventstore.MessageID(e.Position)
		if kind == eventstore.MessagePublished && isErased(e) {
			s.ErasedBefore(id)
		}
		if s.Has(id) {
			s.requests[e.Channel] = e.At
		} else if !e.At.Equal(s.requests[e.Channel]) {
			delete(s.requests, e.Channel)
		}
		s.Learn(e, limited)
		return nil
	case eventstore.ProducerAdvanced:
		if _, blamed := s.requests[e.Channel]; blamed {
			s.Blame(e)
		}
	default:
	}
	before := *e
	changed, err := s.recorded.apply(e, limited)
	if changed {
		s.Follow(&before, e)
	}
	s.Learn(e, limited)
	return err
}

// holdKeys keeps the routing keys that other messages have.
func (s *study) holdKeys(dir storage.Store, m *Manifest, selection *erasure.Selection) error {
	keys := s.Keys()
	if len(keys) == 0 && selection.RoutingKey == nil {
		return nil
	}
	return m.read(dir, 0, 0, func(e *wire.Event, _ []byte) (bool, error) {
		if !kinds.Of(eventstore.Kind(e.Kind)).Has(kinds.Arrives) {
			return true, nil
		}
		for i, name := range erasure.KeysOf(e) {
			if k := (erasure.Key{Channel: e.Channel, Name: name}); !s.Has(e.Messages[i]) && (keys[k] || selection.SelectsKey(k)) {
				s.Hold(k)
			}
		}
		return true, nil
	})
}
