package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/queries"
)

func TestForwardedFailuresOutliveRetention_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat_core.declare_channel('errors', 'queue', 'standard', '{}', 'test');
		select leat_core.declare_channel('mails', 'queue', 'standard', '{"dead_letter_to": "errors", "dead_letter_keep": false}', 'test')`)
	reject := func() domain.MessageID {
		id := s.id(`select leat.publish('mails', '1')`)
		s.exec(`select leat.nack('mails', array(select receipt from leat.poll('mails', 1)), 'deadLetter')`)
		return id
	}
	returned := reject()
	_, err := s.commands.Return(t.Context(), commands.ReturnRequest{Queue: "errors", Actor: "olga", All: true})
	require.NoError(t, err)
	s.exec(`select leat.ack('mails', array(select receipt from leat.poll('mails', 1)))`)
	failed := reject()
	s.exec(`select leat.ack('errors', array(select receipt from leat.poll('errors', 1)))`)
	s.endPartition()
	s.add("Ada")
	require.Greater(t, s.drop(), domain.Position(failed))
	reader, err := archive.NewReader(t.Context(), s.dir)
	require.NoError(t, err)

	for _, q := range []*queries.Queries{s.queries, queries.OfArchive(reader)} {
		family, err := q.Lineage(t.Context(), failed, queries.LineageFilter{})
		require.NoError(t, err)
		require.Equal(t, &queries.Forwarded{Outcome: queries.ForwardFailed, Reason: "rejected", To: []string{"errors"}}, family.Members[0].Forwarded)
		family, err = q.Lineage(t.Context(), returned, queries.LineageFilter{})
		require.NoError(t, err)
		require.Equal(t, queries.ForwardReturned, family.Members[0].Forwarded.Outcome)
		require.Equal(t, "olga", family.Members[2].Returned.By)
	}
}
