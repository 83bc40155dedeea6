package cli

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestStartupFileThatIsNotInEffect_Long(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	file := filepath.Join(t.TempDir(), "shop.yml")
	serve := func(pattern string) *clitest.Process {
		clitest.WriteFile(t, file, `{channels: {events: {kind: exchange, type: topic}, shipping: {}},
			links: [{source: events, target: shipping, match: {pattern: "`+pattern+`"}}]}`)
		return clitest.Serve(t, "--database-url", database, "--config", file)
	}
	verdicts := func(p *clitest.Process) string {
		return p.Leat("status") + command(t.Context(), "", p.Args("doctor")...).Out
	}
	first := serve("order.#")
	require.NotContains(t, verdicts(first), "--config")
	first.Interrupt()
	later := serve("order.paid")
	require.Regexp(t, `replaced this link.*order\.#`, later.Log())

	reverted := serve("order.#")
	require.Equal(t, "order.paid", clitest.InDatabase(t, database, patternsSQL))
	require.Regexp(t, `(?s)--config is another file.*config +notice: this broker's --config is not in effect.* link events -> shipping`, verdicts(reverted))
	require.Contains(t, reverted.Exits(exitOK, "", "config", "apply", file, "--prune").Errs, "has one configuration")
	require.NotContains(t, verdicts(reverted), "--config")
	reverted.Leat("channel", "alter", "shipping", "--lease", "7s")
	require.Regexp(t, `config +notice: objects that differ .*: 1`, verdicts(reverted))
}

const patternsSQL = `select string_agg(pattern, ' ') from leat.links`

func TestBrokerThatStartsAloneGoesBackToItsFile_Long(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	file := filepath.Join(t.TempDir(), "shop.yml")
	serve := func(pattern, want string) *clitest.Process {
		t.Helper()
		clitest.WriteFile(t, file, `{channels: {events: {kind: exchange, type: topic}, shipping: {}},
			links: [{source: events, target: shipping, match: {pattern: `+pattern+`}}]}`)
		p := clitest.Serve(t, "--database-url", database, "--config", file)
		require.Equal(t, want, clitest.InDatabase(t, database, patternsSQL))
		return p
	}
	serve("old", "old").Interrupt()
	serve("new", "new").Interrupt()
	clitest.InDatabase(t, database, `insert into leat.brokers (id, looks, since, until) values ('killed', false, now(), now() + '1 s')`)
	serve("old", "old").Interrupt()

	again := serve("new", "new")
	again.Leat("config", "apply", file, "--client", "leat@desk")
	again.Interrupt()
	serve("old", "new")
}

func TestRollingRestartGoesBackToItsFile_Long(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	file := filepath.Join(t.TempDir(), "shop.yml")
	serve := func(pattern, want string) *clitest.Process {
		t.Helper()
		clitest.WriteFile(t, file, `{channels: {events: {kind: exchange, type: topic}, shipping: {}},
			links: [{source: events, target: shipping, match: {pattern: `+pattern+`}}]}`)
		p := clitest.Serve(t, "--database-url", database, "--config", file)
		require.Equal(t, want, clitest.InDatabase(t, database, patternsSQL))
		return p
	}
	serve("old", "old").Interrupt()
	later := serve("new", "new")
	first := serve("old", "new")
	later.Interrupt()
	second := serve("old", "old")

	// In this rollout, the new broker starts before the others stop.
	serve("new", "old")
	first.Interrupt()
	second.Interrupt()
	require.Eventually(t, func() bool { return clitest.InDatabase(t, database, patternsSQL) == "new" }, 2*time.Minute, 500*time.Millisecond)
}

func TestConfigurationKeepsUsersDisabled(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	admin := filepath.Join(t.TempDir(), "admin")
	clitest.WriteFile(t, admin, broker.Leat("user", "create", "ann", "--role", "admin", "--token"))
	leat := func(input string, args ...string) string {
		got := broker.Exits(exitOK, input, append(args, "--token-file", admin)...)
		return got.Out + got.Errs
	}
	disabledAfter := func(file string) string {
		leat(file, "config", "apply", "-")
		require.Contains(t, leat("", "config", "plan", "-o", "json"), `"changes":[]`)
		return strings.TrimSpace(leat("", "user", "show", "bob", "--field", "disabled"))
	}
	require.Equal(t, "false", disabledAfter(`users: {bob: {disabled: false}}`))
	leat("", "user", "alter", "bob", "--disabled")
	export := leat("", "config", "export")
	then := clitest.InDatabase(t, database, `select max(position) from leat.events`)
	require.Contains(t, leat(`users: {bob: {}}`, "config", "apply", "-"), "still disabled")
	require.Equal(t, "true", disabledAfter(`users: {bob: {role: monitor}}`))
	require.Equal(t, "false", disabledAfter(`users: {bob: {disabled: false}}`))
	require.Equal(t, "true", disabledAfter(export))
	leat("", "user", "delete", "bob")
	require.Equal(t, export, leat("", "config", "export", "--as-of", then))
	require.Equal(t, "true", disabledAfter(export))
}

func TestPlanAndHistoryShowLongValuesInFull(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	admin := filepath.Join(t.TempDir(), "admin")
	clitest.WriteFile(t, admin, broker.Leat("user", "create", "ann", "--role", "admin", "--token"))
	const (
		kept   = `{"channels":"billing.incoming.invoices","rights":["consume"]}`
		before = `{"channels":"billing.reminders","rights":["publish"]}`
		after  = `{"channels":"billing.reminders","rights":["publish","recover"]}`
	)
	file := func(permission string) string {
		return `{"users":{"billing":{"permissions":[` + kept + "," + permission + "]}}}"
	}
	broker.Exits(exitOK, file(before), "config", "apply", "-", "--token-file", admin)

	const change = "permissions [" + kept + "," + before + "] -> [" + kept + "," + after + "] (removes " + before + "; adds " + after + ")\n"
	require.Contains(t, broker.Exits(exitDifferent, file(after), "config", "plan", "-", "--token-file", admin).Out, change)
	require.Contains(t, broker.Exits(exitOK, file(after), "config", "apply", "-", "--token-file", admin).Out, change)
	require.Contains(t, broker.Leat("config", "history", "--kind", "user", "--token-file", admin), change)
}
