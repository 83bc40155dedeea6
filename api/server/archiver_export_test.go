package server

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

// An export has each event once and in order, although retention drops a part of them while it runs.
func TestExportThatRetentionOvertakes(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat_core.declare_channel('jobs', 'queue', 'standard', '{}', 'test')`)
	work := func() {
		s.exec(`select leat.publish('jobs', '1', 'ann') from generate_series(1, 100)`)
		s.exec(`select leat.ack('jobs', array(select receipt from leat.poll('jobs', 100)))`)
	}
	work()
	s.exec(`select leat.publish('q', '"retention keeps this one"')`)
	s.endPartition()
	work()
	require.NoError(t, s.archive())

	read := func(r *queries.LogReader, chunks int) (positions []domain.Position) {
		for ; chunks > 0 && !r.Done(); chunks-- {
			require.NoError(t, r.Next(t.Context(), func(e *queries.Event) { positions = append(positions, e.Position) }))
		}
		return positions
	}
	type export struct {
		filter    queries.EventsFilter
		reader    *queries.LogReader
		want, got []domain.Position
	}
	var exports []export
	for _, f := range []queries.EventsFilter{
		{},
		{From: 1, Limit: 150},
		{RoutingKey: new("ann")},
		{Channel: "jobs", Kinds: []domain.Kind{eventstore.MessageAcked}},
	} {
		f.WithArchive = true
		open := func() *queries.LogReader {
			r, err := s.queries.ReadLog(t.Context(), f)
			require.NoError(t, err)
			return r
		}
		for _, f.Backwards = range []bool{false, true} {
			want := read(open(), math.MaxInt)
			require.NotEmpty(t, want)
			for chunks := range 2 {
				r := open()
				exports = append(exports, export{f, r, want, read(r, chunks)})
			}
		}
	}
	require.Positive(t, s.drop())
	for _, e := range exports {
		assert.Equal(t, e.want, append(e.got, read(e.reader, math.MaxInt)...), "%+v", e.filter)
	}
}
