package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/queries"
)

// requireSameInPages compares searches with ones in steps of three messages, which are so few that each is traced alone.
func (a *audited) requireSameInPages(q *queries.Queries) {
	a.T.Helper()
	for _, f := range []queries.FindFilter{{All: true, Full: true}, {Ended: queries.Dead}} {
		f.From, f.AcrossGaps, f.Limit = 1, true, queries.MaxLimit
		together, err := q.Find(a.T.Context(), f, nil)
		require.NoError(a.T, err)
		require.Greater(a.T, len(together.Messages), 5)
		f.Limit = 3
		for rest := together.Messages; len(rest) > 0; {
			singly, err := q.Find(a.T.Context(), f, nil)
			require.NoError(a.T, err)
			require.Equal(a.T, singly.Messages, rest[:min(3, len(rest))])
			rest = rest[len(singly.Messages):]
			f.To, f.BeforeID = singly.Searched-1, singly.BeforeID
		}
	}
}

// Messages that are loaded together equal their single traces: in the log, in an archive, and where retention has split them.
func TestExportEqualsSingleTraces_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.tellStory()
	a.Publishf("shop", `%s{"payload":2,"routingKey":"dora"}`, strings.Repeat(`{"payload":1,"headers":{"n":1}},`, 16))
	a.Leat("channel", "declare", "ordered", "--mode", "fifo")
	a.Publishf("ordered", `{"payload":1},{"payload":2}`)
	a.SQL(`select leat.nack(q, array(select receipt from leat.poll(q, 5)), 'deadLetter') from unnest('{mails,ordered}'::text[]) q`)
	a.SQL(`select leat.ack('orders', array(select receipt from leat.poll('orders', 9)))`)
	a.closePartition()
	a.Leat("republish", "start", "news", "graves", "--key", "eu.#")
	a.Leat("purge", "orders", "--yes")
	a.Leat("erase", "--key", "dora", "--yes")
	q := queries.New(a.pool)
	a.requireSameInPages(q)

	dir := filepath.Join(a.dir, "archive")
	a.Leat("archive", "--to", dir)
	reader, err := archive.NewReader(t.Context(), dir)
	require.NoError(t, err)
	a.requireSameInPages(queries.OfArchive(reader))

	a.dropClosed()
	q.ContinueInto(reader)
	a.requireSameInPages(q)

	before := a.pool.Stat().AcquireCount()
	found, err := q.Find(t.Context(), queries.FindFilter{All: true, Full: true, From: 1, Limit: queries.MaxLimit}, nil)
	require.NoError(t, err)
	require.Less(t, int(a.pool.Stat().AcquireCount()-before), len(found.Messages), "fewer round trips than messages")
}
