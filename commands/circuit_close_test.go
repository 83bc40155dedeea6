package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// A close resumes its key, and its result says what has become of each dead letter.
func TestCloseCircuitCounts(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		keepsExpired bool
		req          commands.CircuitRequest
		want         commands.CircuitResult
		delivered    []string
	}{
		"all":               {false, commands.CircuitRequest{ReplaySkipped: true}, commands.CircuitResult{Messages: 3, Expired: 1, Skipped: 1}, []string{"old", "create", "pay"}},
		"default":           {false, commands.CircuitRequest{}, commands.CircuitResult{Messages: 2, Expired: 1, Remaining: 1}, []string{"create", "pay"}},
		"deadLetterExpired": {true, commands.CircuitRequest{}, commands.CircuitResult{Messages: 2, Expired: 1, Remaining: 2}, []string{"create", "pay"}},
		"a new TTL":         {false, commands.CircuitRequest{RenewTTL: true}, commands.CircuitResult{Messages: 3, Remaining: 1}, []string{"create", "late", "pay"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := orders(t, fmt.Sprintf(`{"dead_letter_expired": %t}`, c.keepsExpired))
			b.publishTexts("f", "k", "old")
			b.reject(b.take("f", "k"))
			b.shut("k", false)
			b.publishTexts("f", "k", "create")
			b.reject(b.take("f", "k"))
			b.publishExpired("late")
			b.publishTexts("f", "k", "pay")
			require.Equal(t, []string{"old skipped", "create failed", "late held", "pay held"}, b.deadKinds())

			c.req.Queue = "f"
			c.req.RoutingKey = "k"
			c.want.Changed = true
			result, err := b.CloseCircuit(ctx, c.req, true)
			require.NoError(t, err)
			require.Equal(t, c.want, result)
			require.Equal(t, c.delivered, b.work())
			require.Empty(t, b.circuit())
		})
	}
}

// Programs of release 1.8.0 take all columns by position, so the new ones have a function and a view of their own.
func TestCircuitsInSQLKeepTheirColumns(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	b.publishTexts("f", "k", "old")
	b.reject(b.take("f", "k"))
	require.Equal(t, []string{"10"}, texts(t, b.pool, `select count(*)::text from leat.dead_letters d, jsonb_object_keys(to_jsonb(d))`))
	require.Equal(t, []string{"(t,0,1)"}, texts(t, b.pool, `select leat.close_circuit('f', 'k', recover => false)::text`))

	b.publishTexts("f", "k", "create", "pay")
	b.reject(b.take("f", "k"))
	b.publishExpired("late")
	for _, refused := range []string{`select leat.close_circuit('f', 'k')`, `select leat.recover_circuit('f', 'k')`} {
		_, err := b.pool.Exec(ctx, refused)
		require.ErrorContains(t, err, "LE026")
	}
	exec(t, b.pool, `select leat.open_circuit('f', 'other')`)
	require.Equal(t, []string{"(k,f,0,4,0,0,t)", "(other,t,0,0,0,0,f)"}, texts(t, b.pool, `select c::text from leat.close_circuits('f') c`))
	require.Equal(t, []string{"(t,2,1,1,0)"}, texts(t, b.pool, `select leat.recover_circuit('f', 'k', let_expire => true)::text`))
}

// In SQL too, only a caller who asks for it abandons messages, or replays the skipped ones.
func TestCloseCircuitDefaultsInSQL(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	b.blockKey()
	for call, want := range map[string]string{
		`close_circuit('f', 'k')`:                            "4 1",
		`close_circuit('f', 'k', true)`:                      "4 1",
		`close_circuit('f', 'k', null)`:                      "4 1",
		`close_circuit('f', 'k', false)`:                     "0 5",
		`recover_circuit('f', 'k')`:                          "4 1",
		`recover_circuit('f', 'k', except_skipped => false)`: "5 0",
		`close_circuits('f')`:                                "4 1",
		`close_circuits('f', recover => false)`:              "0 5",
		`close_circuits('f', true, except_skipped => false)`: "5 0",
	} {
		tx, err := b.pool.Begin(ctx)
		require.NoError(t, err)
		var got string
		err = tx.QueryRow(ctx, `select messages || ' ' || remaining from leat.`+call).Scan(&got)
		require.NoError(t, tx.Rollback(ctx))
		require.NoError(t, err)
		require.Equal(t, want, got, call)
	}
}

// closeFullPage closes req.Limit circuits, or all that are left. A page that has taken two seconds ends early, so on a busy
// machine this takes several, whose results it adds up.
func (b broker) closeFullPage(req commands.CloseCircuitsRequest) (sum commands.CloseCircuitsResult) {
	b.t.Helper()
	for {
		began := time.Now()
		page, err := b.CloseCircuits(ctx, req)
		require.NoError(b.t, err)
		sum = commands.CloseCircuitsResult{
			Closed: sum.Closed + page.Closed, Busy: sum.Busy + page.Busy, Messages: sum.Messages + page.Messages,
			Expired: sum.Expired + page.Expired, Skipped: sum.Skipped + page.Skipped, Remaining: sum.Remaining + page.Remaining,
			NextCursor: page.NextCursor,
		}
		req.Limit -= int(page.Closed)
		if req.Limit <= 0 || page.NextCursor == "" {
			return sum
		}
		require.Greater(b.t, time.Since(began), 2*time.Second, "a quick page is full")
		req.Cursor = page.NextCursor
	}
}

// The pages close each circuit once, even if it opens again meanwhile.
func TestCloseCircuitsInPages(t *testing.T) {
	t.Parallel()
	b := orders(t, `{}`)
	const openSQL = `select leat.open_circuit('f', k), leat.publish('f', 'x'::text, k) from unnest($1::text[]) k`
	exec(t, b.pool, openSQL, []string{"", "a", "b"})
	req := commands.CloseCircuitsRequest{Queue: "f", Recover: true, Limit: 2}
	page := b.closeFullPage(req)
	require.EqualValues(t, 2, page.Closed)

	exec(t, b.pool, openSQL, []string{"", "a"})
	req.Cursor = page.NextCursor
	require.Equal(t, commands.CloseCircuitsResult{Closed: 1, Messages: 1}, b.closeFullPage(req))

	require.Equal(t, []string{"a"}, texts(t, b.pool, `select routing_key from leat.close_circuits('f', true, after => '', max => 1)`))
	require.Equal(t, []string{""}, texts(t, b.pool, `select routing_key from leat.close_circuits('f', true)`))
	require.Equal(t, "ready:5", b.states("f"))

	for _, bad := range []commands.CloseCircuitsRequest{
		{Queue: "f", Cursor: "a"}, {Queue: "f", Cursor: "key.AA"}, {Queue: "f", Limit: 1001}, {Queue: "f", RenewTTL: true}, {Queue: "failed"},
	} {
		_, err := b.CloseCircuits(ctx, bad)
		require.ErrorIs(t, err, &domain.Error{Code: domain.InvalidField}, bad)
	}
}

// An open publish keeps only its own circuit from closing.
func TestCloseCircuitsPassesABusyKey_Long(t *testing.T) {
	t.Parallel()
	b := setupOwn(t) // a borrowed database has a lock timeout of a minute
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	exec(t, b.pool, `select leat.open_circuit('f', 'a'), leat.open_circuit('f', 'b')`)
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, `select leat.publish('f', 'x'::text, 'a')`)
	require.NoError(t, err)
	page, err := b.CloseCircuits(ctx, commands.CloseCircuitsRequest{Queue: "f"})
	require.NoError(t, err)
	require.EqualValues(t, 1, page.Busy)
	page, err = b.CloseCircuits(ctx, commands.CloseCircuitsRequest{Queue: "f", Cursor: page.NextCursor})
	require.NoError(t, err)
	require.Equal(t, commands.CloseCircuitsResult{Closed: 1}, page)
}
