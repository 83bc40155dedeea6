package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestMisplacedTokensAreNotLogged(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--log-level", "debug")
	admin, shop := filepath.Join(t.TempDir(), "admin"), filepath.Join(t.TempDir(), "shop")
	clitest.WriteFile(t, admin, broker.Leat("user", "create", "ann", "--role", "admin", "--token"))
	token := strings.TrimSpace(broker.Leat("user", "create", "shop", "--token", "--token-file", admin))
	clitest.WriteFile(t, shop, token)
	parts := strings.Split(token, "_")

	broker.Exits(exitFailed, "", "publish", token, "1", "--token-file", shop)
	broker.Exits(exitNoResult, "", "user", "delete", token, "--token-file", admin)
	broker.Exits(exitNoResult, "", "token", "revoke", "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0."+secret, "--token-file", admin)
	broker.Try("DELETE /v1/tokens/"+strings.Join(parts, "%5F"), "")
	require.NotContains(t, broker.Leat("token", "revoke", "Bearer "+token+"\r\n", "--token-file", admin), parts[2])
	require.Contains(t, broker.Exits(exitFailed, "", "user", "show", "--token-file", shop).Errs, "was revoked")

	broker.Interrupt()
	for _, log := range []string{broker.Log(), clitest.InDatabase(t, database, `select string_agg(data::text, '') from leat.events`)} {
		require.Contains(t, log, "leat_"+parts[1]+"_xxxxx")
		require.NotContains(t, log, parts[2])
		require.NotContains(t, log, secret)
	}
}
