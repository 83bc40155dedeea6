package cli

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// A running broker seals the log (hashes its new events). Verification detects tampering, both through the broker and
// directly on the database.
func TestChain(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--seal", "50ms")
	broker.Exits(exitNoResult, "", "verify", "--chain")
	broker.Leat("channel", "declare", "orders")
	broker.Leat("publish", "orders", `{"order":4711}`)
	require.Eventually(t, func() bool {
		var seals int
		err := pool.QueryRow(t.Context(), `select count(*) from leat.events s where s.kind = 'log.sealed' and s.position > (select max(position) from leat.events where kind = 'message.published')`).Scan(&seals)
		return err == nil && seals > 0
	}, timeout, 20*time.Millisecond)

	var sealed api.SealResult
	require.NoError(t, json.Unmarshal([]byte(broker.Leat("log", "seal", "-o", "json")), &sealed))
	require.Contains(t, broker.Leat("log", "seal"), "digest")
	require.Contains(t, broker.Leat("verify", "--chain"), "the log matches its seals")
	require.Contains(t, broker.Leat("verify", "--chain", "--expect", sealed.Seal.Digest), "found")
	other := sealed.Seal.Digest[32:] + sealed.Seal.Digest[:32]
	require.Contains(t, broker.Exits(exitDifferent, "", "verify", "--chain", "--expect", other).Out, "NOT in the chain")

	var shown string
	require.Eventually(t, func() bool { // the broker may seal the log again meanwhile
		require.NoError(t, json.Unmarshal([]byte(broker.Leat("log", "seal", "-o", "json")), &sealed))
		shown = broker.Leat("log", "partitions")
		return strings.Contains(shown, sealed.Seal.Digest)
	}, timeout, time.Millisecond)
	require.Contains(t, shown, "messages of orders from ")
	require.Contains(t, shown, "open, young, unsealed")

	err := pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) error {
		_, err := tx.Exec(t.Context(), `set local session_replication_role = replica;
			update leat.events set payload = '{"order":4712}' where kind = 'message.published'`)
		return err
	})
	require.NoError(t, err)
	require.Contains(t, broker.Exits(exitDifferent, "", "verify", "--chain").Out, "changed")
	got := command(t.Context(), "", "verify", "--chain", "--database-url", database, "--expect", sealed.Seal.Digest, "-o", "json")
	require.Equal(t, exitDifferent, got.Code, got.Errs)
	var result chainResult
	require.NoError(t, json.Unmarshal([]byte(got.Out), &result))
	require.True(t, *result.Expected)
	require.Len(t, result.Faults, 1)
	require.Equal(t, "changed", result.Faults[0].Kind)
}
