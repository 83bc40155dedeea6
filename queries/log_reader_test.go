package queries_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// events reads all selected events, piece by piece.
func (b bench) events(f queries.EventsFilter) (found []string) {
	b.t.Helper()
	r, err := b.ReadLog(b.t.Context(), f)
	require.NoError(b.t, err)
	for !r.Done() {
		require.NoError(b.t, r.Next(b.t.Context(), func(e *queries.Event) { found = append(found, fmt.Sprintf("%+v", plain(e))) }))
	}
	return found
}

// paged reads the same events in pages.
func (b bench) paged(f queries.EventsFilter) (found []string) {
	b.t.Helper()
	for {
		page, next, err := b.Events(b.t.Context(), f)
		require.NoError(b.t, err)
		for i := range page {
			found = append(found, fmt.Sprintf("%+v", plain(&page[i])))
		}
		if f.Cursor = next; next == "" {
			return found
		}
	}
}

// plain returns an event without pointers.
func plain(e *queries.Event) any {
	type values struct {
		e                                           eventstore.Event
		channel, key, contentType, payload, headers string
		offset                                      domain.Offset
		delivery                                    domain.Position
		due, expires, data                          string
	}
	v := values{e: e.Event, channel: e.Channel, payload: string(e.Payload), headers: string(e.Headers), data: string(e.Data)}
	if e.RoutingKey != nil {
		v.key = *e.RoutingKey + "!"
	}
	if e.ContentType != nil {
		v.contentType = *e.ContentType
	}
	if e.Offset != nil {
		v.offset = *e.Offset
	}
	if e.Delivery != nil {
		v.delivery = *e.Delivery
	}
	v.due, v.expires = fmt.Sprint(e.DueAt), fmt.Sprint(e.ExpiresAt)
	v.e.RoutingKey, v.e.ContentType, v.e.Offset, v.e.Delivery, v.e.DueAt, v.e.ExpiresAt, v.e.Priority = nil, nil, nil, nil, nil, nil, nil
	v.e.Payload, v.e.Headers, v.e.Data = nil, nil, nil
	return v
}

// ReadLog returns every selected event with all its data, in order: forwards and backwards, in
// large pieces and in pages.
func TestReadLogIsWhole_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	b.declare("s", commands.ChannelSpec{Kind: "stream"})
	stir(b, "q")
	published := b.publish("q", commands.Message{Payload: []byte("1"), RoutingKey: "k", Priority: 3, ContentType: "text/plain", Headers: []byte(`{"a":"b"}`)})
	b.publish("s", numbered(5)...)
	b.nack("q", b.poll("q", 3), "retry", "")

	all, _, err := b.Events(t.Context(), queries.EventsFilter{Limit: queries.MaxLimit})
	require.NoError(t, err)
	require.Greater(t, len(all), 100)
	for name, f := range map[string]queries.EventsFilter{
		"all":     {},
		"part":    {From: all[7].Position, To: all[90].Position},
		"times":   {Since: all[7].At, Until: all[90].At},
		"channel": {Channel: "q"},
		"kinds":   {Channel: "q", Kinds: []domain.Kind{eventstore.MessageDelivered, eventstore.MessageRetried}},
		"key":     {RoutingKey: new("k")},
		"actor":   {Actor: "worker"},
		"message": {MessageID: published[0]},
		"dead":    {MessageID: domain.MessageID(all[20].Position), Kinds: []domain.Kind{eventstore.MessagePublished, eventstore.MessageDeadLettered}},
	} {
		var want []string
		for i := range all {
			e := &all[i]
			names := f.MessageID == 0 || e.Position == domain.Position(f.MessageID) || slices.Contains(e.MessageIDs, f.MessageID)
			if names && chosen(e, f) {
				want = append(want, fmt.Sprintf("%+v", plain(e)))
			}
		}
		require.NotEmpty(t, want, name)
		require.Equal(t, want, b.events(f), name)
		f.Limit = 7
		require.Equal(t, want, b.paged(f), name)
		require.Equal(t, want[:min(7, len(want))], b.events(f), name)
		slices.Reverse(want)
		f.Backwards = true
		require.Equal(t, want, b.paged(f), name)
		require.Equal(t, want[:min(7, len(want))], b.events(f), name)
		f.Limit = 0
		require.Equal(t, want, b.events(f), name)
	}
}

// chosen applies the filter in Go.
func chosen(e *queries.Event, f queries.EventsFilter) bool {
	switch {
	case f.From > 0 && e.Position < f.From, f.To > 0 && e.Position > f.To,
		!f.Since.IsZero() && e.At.Before(f.Since), !f.Until.IsZero() && !e.At.Before(f.Until),
		f.Channel != "" && e.Channel != f.Channel, f.Actor != "" && e.Actor != f.Actor,
		len(f.Kinds) > 0 && !slices.Contains(f.Kinds, e.Kind),
		f.RoutingKey != nil && (e.RoutingKey == nil || *e.RoutingKey != *f.RoutingKey):
		return false
	}
	return true
}

// If payloads are suddenly large, the pieces get smaller, and no event is missing.
func TestReadLogOfHeavyEvents_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	b.publish("q", numbered(200)...)
	large := commands.Message{Payload: bytes.Repeat([]byte("x"), 1<<20), ContentType: "text/plain"}
	for range 4 {
		b.publish("q", slices.Repeat([]commands.Message{large}, 10)...)
	}
	for _, backwards := range []bool{false, true} {
		r, err := b.ReadLog(t.Context(), queries.EventsFilter{Backwards: backwards})
		require.NoError(t, err)
		events, most := 0, 0
		for !r.Done() {
			weight := 0
			require.NoError(t, r.Next(t.Context(), func(e *queries.Event) {
				events++
				weight += len(e.Payload)
			}))
			most = max(most, weight)
		}
		require.Equal(t, 241, events)
		require.LessOrEqual(t, most, 17<<20)
	}
}

// A reader that follows the log misses no event and repeats none.
func TestReadLogGoesOn(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	store := eventstore.New(b.pool)
	published := b.publish("q", numbered(1)...)
	for name, f := range map[string]queries.EventsFilter{
		"all":     {},
		"channel": {Channel: "q"},
		"message": {MessageID: published[0]},
	} {
		r, err := b.ReadLog(t.Context(), f)
		require.NoError(t, err)
		var seen []domain.Position
		for range 4 {
			for !r.Done() {
				require.NoError(t, r.Next(t.Context(), func(e *queries.Event) { seen = append(seen, e.Position) }))
			}
			require.False(t, r.Complete())
			b.poll("q", 1)
			_, err := b.pool.Exec(t.Context(), `select leat.release('q', array(select delivery || ':' || message_id from leat.queue_messages where delivery is not null))`)
			require.NoError(t, err)
			settled, err := store.SettledPosition(t.Context())
			require.NoError(t, err)
			require.NoError(t, r.Extend(t.Context(), settled))
		}
		f.To = r.Settled()
		for !r.Done() {
			require.NoError(t, r.Next(t.Context(), func(e *queries.Event) { seen = append(seen, e.Position) }))
		}
		var want []domain.Position
		all, _, err := b.Events(t.Context(), f)
		require.NoError(t, err)
		for _, e := range all {
			want = append(want, e.Position)
		}
		require.Greater(t, len(want), 8, name)
		require.Equal(t, want, seen, name)
	}
}

// Programs log and store their filters.
func TestEventsFilterAsJSON(t *testing.T) {
	t.Parallel()
	text, err := json.Marshal(queries.EventsFilter{Channel: "orders", OnOmitted: func(spec.Omission) {}})
	require.NoError(t, err)
	var f queries.EventsFilter
	require.NoError(t, json.Unmarshal(text, &f))
	require.Equal(t, queries.EventsFilter{Channel: "orders"}, f)
}

// A scan would need two pages for this log.
func TestRareKindsAreFoundWithoutAScan_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	kinds := []domain.Kind{eventstore.MessageErased, eventstore.LogSealed, eventstore.LogArchived, eventstore.LogDropped}
	want := map[domain.Kind][]domain.Position{}
	for range 3 {
		b.sql(`insert into leat.events (kind) select 'access.denied' from generate_series(1, 20000)`)
		for _, kind := range kinds {
			var p domain.Position
			require.NoError(t, b.pool.QueryRow(t.Context(), `select leat_core.append($1::text::leat.event_kind, null, 'test', '{}', '{"to": 0}')`, string(kind)).Scan(&p))
			want[kind] = append(want[kind], p)
		}
	}
	for kind, all := range want {
		read := func(f queries.EventsFilter) (found []domain.Position, next string) {
			f.Kinds = []domain.Kind{kind}
			f.Actor = "test"
			page, next, err := b.Events(t.Context(), f)
			require.NoError(t, err)
			for _, e := range page {
				found = append(found, e.Position)
			}
			return found, next
		}
		found, next := read(queries.EventsFilter{})
		require.Equal(t, all, found, kind)
		require.Empty(t, next, kind)
		found, _ = read(queries.EventsFilter{From: all[0], To: all[1]})
		require.Equal(t, all[:2], found, kind)
		found, _ = read(queries.EventsFilter{From: all[0] + 1, To: all[2] - 1})
		require.Equal(t, all[1:2], found, kind)
		_, next = read(queries.EventsFilter{Limit: 1})
		found, _ = read(queries.EventsFilter{Cursor: next})
		require.Equal(t, all[1:], found, kind)
	}
}
