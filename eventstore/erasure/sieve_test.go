package erasure

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// stateOf returns an event of each kind that the sieve judges, all about one person's message at an offset of the stream s.
func stateOf(name string, offset int) []wire.Event {
	event := func(kind domain.Kind, channel, data string, args ...any) wire.Event {
		return wire.Event{Kind: string(kind), Channel: channel, Data: fmt.Appendf(nil, data, args...)}
	}
	circuit := event(eventstore.CircuitOpened, "s", `{"messages": %d}`, 1)
	circuit.RoutingKey = &name
	return []wire.Event{
		event(eventstore.ProducerAdvanced, "s", `{"producer": %q, "seq": "0"}`, name),
		event(eventstore.StreamIndexed, "s", `{"offset": %d, "keyVersions": [1]}`, offset),
		event(eventstore.PointAltered, "s", `{"reason": %q, "failures": {"offset": %d}}`, name, offset),
		event(eventstore.CatalogSnapshot, "", `{"table": "stream_producers", "rows": [{"channel_id": "s", "producer": %q}]}`, name),
		event(eventstore.LogDropped, "", `{"keyVersions": {"s": {%q: 1}}}`, name),
		circuit,
	}
}

// A second pass keeps the same number of events however many others there are, and plans the same edits as one that keeps all.
func TestSieveKeepsOnlyWhatThePlanEdits(t *testing.T) {
	t.Parallel()
	own := stateOf("ann", 0)
	pass := func(others int, unrelated func(*wire.Event) bool) *Subject {
		s := NewSubject(Selection{})
		s.Add(1)
		s.Learn(&wire.Event{
			Position: 1, Kind: string(eventstore.MessagePublished), Channel: "s", Messages: []domain.MessageID{1},
			RoutingKey: new("ann"), Offset: new(domain.Offset(0)),
		}, false)
		s.Blame(&own[0])
		events := stateOf("ann", 0)
		for n := range others {
			events = append(events, stateOf(fmt.Sprint("other-", n), n+1)...)
		}
		for i := range events {
			events[i].Position = domain.Position(i + 2)
			if !unrelated(&events[i]) {
				s.Learn(&events[i], false)
			}
		}
		return s
	}
	for _, others := range []int{10, 100} {
		whole := pass(others, func(*wire.Event) bool { return false })
		sieved := pass(others, whole.Sieve())
		require.Len(t, sieved.editCandidates, 1+len(own))
		require.Equal(t, whole.Plan(nil).Edits, sieved.Plan(nil).Edits)
	}
}

// The appends of the erased message's own producer all need an edit, for which their positions are enough.
func TestAppendsOfOneProducerAreKeptAsPositions(t *testing.T) {
	t.Parallel()
	s := NewSubject(Selection{})
	advanced := stateOf("ann", 0)[0]
	s.Blame(&advanced)
	for _, advanced.Position = range []domain.Position{3, 5, 2, 5, 3, 4} {
		s.Learn(&advanced, false)
	}
	require.Len(t, s.editCandidates, 1)
	s.Learn(&wire.Event{Position: 6, Kind: string(eventstore.ProjectionFailed), Data: []byte(`{"position": 4, "error": "ann"}`)}, false)
	edits := s.Plan(nil).Edits
	require.Len(t, edits, 2)
	require.Equal(t, []domain.Position{2, 3, 4, 5}, edits[0].Events)
	require.Equal(t, []domain.Position{6}, edits[1].Events)

	advanced.Position = 1
	s.Learn(&advanced, true)
	require.Equal(t, []string{fieldProducers}, s.Plan(nil).Sealed)
}
