package queries_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// G6: a message can be republished long after it was settled. Its history then includes the republish event, and its
// lineage the new copy, even when read in pages. The rest of its history is unchanged.
func TestG6Republished(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, name := range []string{"q", "waiting", "to"} {
		b.declare(name, commands.ChannelSpec{})
	}
	b.declare("s", commands.ChannelSpec{Kind: spec.Stream})
	republish := func(source string) {
		_, err := b.broker.Republish(t.Context(), commands.RepublishRequest{Source: source, Target: "to", Actor: "auditor"})
		require.NoError(t, err)
	}
	for _, test := range []struct {
		channel string
		state   queries.State
		kinds   []domain.Kind
	}{
		{"q", queries.Acked, []domain.Kind{
			eventstore.MessagePublished, eventstore.MessageRouted, eventstore.MessageDelivered, eventstore.MessageAcked,
			eventstore.MessageRouted, eventstore.MessageRouted,
		}},
		{"waiting", queries.InFlight, []domain.Kind{
			eventstore.MessagePublished, eventstore.MessageRouted, eventstore.MessageDelivered, eventstore.MessageRouted, eventstore.MessageRouted,
		}},
		{"s", queries.Streamed, []domain.Kind{
			eventstore.MessagePublished, eventstore.MessageRouted, eventstore.MessageRouted, eventstore.MessageRouted,
		}},
	} {
		id := b.publish(test.channel, numbered(1)...)[0]
		republish(test.channel)
		if test.channel != "s" {
			receipts := b.poll(test.channel, 1)
			if test.channel == "q" {
				b.ack("q", receipts)
			}
		}
		republish(test.channel)
		republish(test.channel)
		var kinds []domain.Kind
		for cursor, more := "", true; more; more = cursor != "" {
			h, next, err := b.History(t.Context(), id, queries.HistoryFilter{Cursor: cursor, Limit: 1})
			require.NoError(t, err)
			require.Len(t, h.Events, 1)
			kinds, cursor = append(kinds, h.Events[0].Kind), next
		}
		require.Equal(t, test.kinds, kinds, test.channel)
		m, err := b.Message(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, test.state, m.State, test.channel)
		family := b.lineage(id)
		require.Len(t, family.Members, 4, test.channel)
		require.Equal(t, test.state, family.Members[0].State)
		for _, copied := range family.Members[1:] {
			require.Equal(t, queries.CauseRepublish, copied.Cause)
			require.Equal(t, id, copied.ParentID)
			require.Equal(t, "to", copied.Channel)
		}
		require.Equal(t, family.Members, b.lineage(family.Members[3].ID).Members, "from any member")
	}
}
