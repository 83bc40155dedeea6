package apptx_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api/internal/apptx"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// copyIn returns a copy of message 1, which was published to orders. Each death is "queue reason at count to", newest first.
func copyIn(queue string, id domain.MessageID, deaths ...string) handled.Message {
	for i, death := range deaths {
		f := strings.Fields(death)
		deaths[i] = fmt.Sprintf(`{"queue": %q, "reason": %q, "at": %q, "count": %s, "to": %q}`, f[0], f[1], f[2], f[3], f[4])
	}
	headers := fmt.Appendf(nil, `{"leat-deaths": [%s]}`, strings.Join(deaths, ","))
	return handled.Message{Log: "a", ID: id, Origin: 1, Channel: queue, PublishedTo: "orders", Headers: headers}
}

func TestMessageKeys(t *testing.T) {
	t.Parallel()
	with := func(m handled.Message, headers string) handled.Message { m.Headers = []byte(headers); return m }
	original := handled.Message{Log: "a", ID: 1, Origin: 1, Channel: "orders"}
	inStream := handled.Message{Log: "a", ID: 1, Origin: 1, Channel: "orders", Stream: true}
	parkedBy := func(point string, id domain.MessageID) handled.Message {
		return with(copyIn("parked", id), `{"leat-parked": {"stream": "orders", "point": "`+point+`"}}`)
	}
	recalled := func(queue string, id domain.MessageID) handled.Message {
		return with(copyIn(queue, id), `{"leat-recall": "9"}`)
	}
	type messages = []handled.Message
	tests := map[string]struct {
		earlier   []string // rows of release 1.14.0
		processed messages
		skipped   messages
	}{
		"copies before their original": {processed: messages{copyIn("a", 2), copyIn("b", 3), original}, skipped: messages{copyIn("a", 4)}},
		"copies after their original":  {processed: messages{original, copyIn("a", 2), recalled("a", 3), recalled("b", 4)}, skipped: messages{copyIn("b", 5)}},
		"a retry loop": {
			processed: messages{copyIn("a", 2), copyIn("b", 3)},
			skipped: messages{
				copyIn("a", 4, "wait expired 2 1 orders", "a rejected 1 1 wait"), copyIn("b", 5, "wait expired 2 1 orders", "a rejected 1 1 wait"),
			},
		},
		"a delay queue that is also in the retry loop": {
			processed: messages{copyIn("a", 2, "wait expired 1 1 a")},
			skipped:   messages{copyIn("a", 3, "wait expired 1 2 a", "a rejected 2 1 wait")},
		},
		"failures": {
			processed: messages{
				copyIn("errors", 2, "a rejected 1 1 orders"), copyIn("errors", 3, "b rejected 1 1 orders"), copyIn("errors", 4, "a rejected 1 2 orders"),
				copyIn("errors", 5, "a rejected 2 1 orders"), copyIn("errors", 6, "a rejected 1 3 orders", "errors rejected 3 1 last"), copyIn("errors", 7),
			},
			skipped: messages{copyIn("errors", 8, "b rejected 1 1 orders"), copyIn("errors", 9, "errors rejected 3 1 last", "a rejected 1 2 orders")},
		},
		"a header of the publisher": {processed: messages{with(copyIn("a", 2), `{"leat-deaths": [1, {}], "leat-parked": 1}`)}, skipped: messages{copyIn("a", 3)}},
		"parked by two points":      {processed: messages{parkedBy("p", 2), parkedBy("q", 3)}, skipped: messages{inStream, parkedBy("p", 4)}},
		"parked after its effect":   {processed: messages{inStream, copyIn("a", 2)}, skipped: messages{parkedBy("p", 3)}},
		"an earlier Go worker":      {earlier: []string{"1"}, processed: messages{recalled("a", 4)}, skipped: messages{copyIn("a", 2), copyIn("b", 3), original}},
		"parked and recalled": {
			processed: messages{with(copyIn("parked", 3), `{"leat-parked": {"stream": "orders", "point": "p"}, "leat-recall": "9"}`)},
			skipped:   messages{inStream, parkedBy("p", 2)},
		},
		"an earlier Python worker": {
			earlier:   []string{"1@errors", "2"},
			processed: messages{copyIn("errors", 3, "b rejected 1 1 errors")},
			skipped:   messages{copyIn("errors", 4, "errors rejected 2 1 last", "a rejected 1 1 errors"), copyIn("errors", 2, "a rejected 1 1 errors")},
		},
	}
	for _, isolation := range []string{"read committed", "serializable"} {
		ctx, statements := t.Context(), new(statementCounter)
		box, pool := newInbox(t, isolation, statements)
		once := func(m handled.Message) bool {
			statements.Store(0)
			first, err := apptx.Once(ctx, box, apptx.Pgx(pool), apptx.MessageEntry(apptx.MessageID, m).WithOrigin(), func(pgx.Tx) error { return nil })
			require.NoError(t, err)
			return first
		}
		for name, test := range tests {
			_, err := pool.Exec(ctx, "delete from public.inbox where at < '9999-01-01'")
			require.NoError(t, err)
			_, err = pool.Exec(ctx, "insert into public.inbox select 'billing', unnest($1::text[])", test.earlier)
			require.NoError(t, err)
			for n, m := range test.processed {
				require.True(t, once(m), "%s, %s: message %d", isolation, name, m.ID)
				if isolation == "read committed" && n > 0 && strings.HasPrefix(name, "copies") {
					require.EqualValues(t, 3, statements.Load(), "%s: begin, enter and commit for message %d", name, m.ID)
				}
			}
			for _, m := range append(test.skipped, test.processed...) {
				require.False(t, once(m), "%s, %s: message %d", isolation, name, m.ID)
			}
		}
	}
}

func TestPruningKeepsTheRowOfALaterOriginal(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	box, pool := newInbox(t, "read committed", nil)
	once := func(m handled.Message) bool {
		first, err := apptx.Once(ctx, box, apptx.Pgx(pool), apptx.MessageEntry(apptx.MessageID, m).WithOrigin(), func(pgx.Tx) error { return nil })
		require.NoError(t, err)
		return first
	}
	original := handled.Message{Log: "a", ID: 1, Origin: 1, Channel: "orders"}
	require.True(t, once(copyIn("a", 2)))
	_, err := pool.Exec(ctx, "update public.inbox set at = at - interval '2 days'")
	require.NoError(t, err)
	require.True(t, once(original))

	_, err = box.Prune(ctx, apptx.Pgx(pool), 24*time.Hour)
	require.NoError(t, err)
	require.False(t, once(original))
	require.True(t, once(copyIn("b", 3)))
}
