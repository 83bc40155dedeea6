package queries_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/queries"
)

// BenchmarkStreamPage reads a stream of 20,000 messages in pages of 1,000.
func BenchmarkStreamPage(t *testing.B) {
	const pages = 20
	b := setup(t)
	b.declare("s", commands.ChannelSpec{Kind: commands.Stream})
	for range pages {
		b.publish("s", numbered(queries.MaxLimit)...)
	}
	for n := 0; t.Loop(); n++ {
		page := b.read(queries.StreamFilter{Start: from(eventstore.Offset(n % pages * queries.MaxLimit)), Limit: queries.MaxLimit})
		require.Len(t, page.Messages, queries.MaxLimit)
	}
}
