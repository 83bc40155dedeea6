package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// Usage errors are reported before anything runs, with a hint at the correct usage.
func TestWrongUsage(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"nope", exitUsage, `unknown command "nope"`},
		{"verfy", exitUsage, "do you mean verify"},
		{"channel nope", exitUsage, `unknown command "nope" for "leat channel"`},
		{"status extra", exitUsage, `does not take "extra"`},
		{"status --nope", exitUsage, "unknown flag: --nope"},
		{"status -o yaml", exitUsage, "must be table or json"},
		{"status --url localhost:8080", exitUsage, "http://host:port"},
		{"channel show", exitUsage, "needs <channel>"},
		{"channel declare q --lease 30q", exitUsage, "--lease"},
		{"channel declare q --max-deliveries many", exitUsage, "--max-deliveries"},
		{"channel alter q", exitUsage, "nothing to alter"},
		{"publish", exitUsage, "needs <channel>"},
		{"publish q x --file y", exitUsage, "given twice"},
		{"publish q x --partial", exitUsage, "--ndjson"},
		{"publish q --ndjson --key k", exitUsage, "--key does not go with --ndjson"},
		{"publish q x --header novalue", exitUsage, "name=value"},
		{"publish q x --header a=1 --header a=2", exitUsage, "given twice"},
		{"publish q x --header a=1 --headers {}", exitUsage, "not both"},
		{"publish q x --headers {", exitUsage, "not JSON"},
		{"publish q x --expires-at tomorrow", exitUsage, "2006-01-02T15:04:05Z"},
		{"publish q --file /does/not/exist", exitFailed, "/does/not/exist"},
		{"poll", exitUsage, "needs <queue>"},
		{"poll q --wait long", exitUsage, "--wait"},
		{"ack q", exitUsage, "needs <receipt>"},
		{"nack", exitUsage, "needs <queue>"},
		{"extend q 1:1 --lease x", exitUsage, "--lease"},
		{"peek q --limit 0", exitUsage, "1 to 1000"},
		{"dead-letters list q --limit 1001", exitUsage, "1 to 1000"},
		{"purge q", exitUsage, "--yes"},
		{"dead-letters recover q", exitUsage, "say which"},
		{"dead-letters recover q --all --id 7", exitUsage, "say which"},
		{"dead-letters recover q --id 0", exitUsage, "greater than 0"},
		{"dead-letters recover q --id 7,x", exitUsage, `message id "x"`},
		{"dead-letters recover q --all --ttl -1s", exitUsage, "--ttl"},
		{"dead-letters purge q --all", exitUsage, "--yes"},
		{"relay declare r", exitUsage, "give --topic or --table, and --to"},
		{"relay skip r x", exitUsage, "is not an offset"},
		{"mirror declare m --stream s --log --to nats://h/S", exitUsage, "give --stream or --log, and --to"},
		{"mirror skip m x", exitUsage, "is not an offset"},
		{"point create s", exitUsage, "needs <point>"},
		{"point commit s p", exitUsage, "needs <offset>"},
		{"tail", exitUsage, "needs <stream>"},
		{"tail s --member m", exitUsage, "--point"},
		{"tail s --point p --partitions 1", exitUsage, "2 to 64"},
		{"tail s -n 0", exitUsage, "at least 1"},
		{"tail s --url http://127.0.0.1:1", exitFailed, "no broker responds"},
		{"consume q --no-ack --exec true", exitUsage, "--exec"},
		{"consume q --concurrency 2", exitUsage, "--exec"},
		{"consume q --prefetch 1001", exitUsage, "1 to 1000"},
		{"consume q --url http://127.0.0.1:1", exitFailed, "no broker responds"},
		{"bench flood", exitUsage, "flood"},
		{"bench publish orders", exitUsage, `does not take "orders"`},
		{"bench publish --workers 0", exitUsage, "1 to 256"},
		{"bench publish --batch 1001", exitUsage, "1 to 1000"},
		{"bench publish --size 31", exitUsage, "32 to 1048576"},
		{"bench publish --batch 1000 --size 1000000", exitUsage, "--batch times --size"},
		{"bench consume --count 0", exitUsage, "at least 1"},
		{"bench both --duration 0s", exitUsage, "more than 0"},
		{"bench latency --rate 0", exitUsage, "at least 1"},
		{"bench latency --batch 2", exitUsage, "unknown flag"},
		{"bench stream --subscribers 0", exitUsage, "1 to 1000"},
		{"bench publish --url http://127.0.0.1:1", exitFailed, "no broker responds at http://127.0.0.1:1"},
		{"trace first", exitUsage, "message id"},
		{"trace 1 --limit 0", exitUsage, "1 to 1000"},
		{"message 0", exitUsage, "message id"},
		{"log --from 0", exitUsage, "greater than 0"},
		{"poll q --max 0", exitUsage, "greater than 0"},
		{"poll q --lease 0s", exitUsage, "greater than 0"},
		{"extend q 1:1 --lease -1s", exitUsage, "greater than 0"},
		{"log --kind message.lost", exitUsage, "message.acked"},
		{"log --since yesterday", exitUsage, "1h30m"},
		{"verify --limit 0", exitUsage, "1 to 1000"},
		{"verify --chain --expect 4711", exitUsage, "64 hexadecimal digits"},
		{"archive", exitUsage, "--to"},
		{"log --archive /does/not/exist --reverse", exitUsage, "--reverse"},
		{"log --archive /does/not/exist", exitFailed, "there is no archive"},
		{"serve --log-level loud", exitUsage, "debug, info, warn and error"},
		{"serve --seal -1s", exitUsage, "--seal"},
		{"serve --log-retention 1y", exitUsage, "--log-retention"},
		{"verify --url http://127.0.0.1:1 --database-url postgres://x", exitUsage, "not both"},
		{"verify --database-url nonsense", exitFailed, "database URL"},
		{"verify --database-url postgres://127.0.0.1:1/x", exitFailed, "connect to database: no PostgreSQL responds at 127.0.0.1:1 (connect: connection refused)\n  start it"},
		{"trace abc", exitUsage, `message id "abc" must be a whole number`},
		{"migrate", exitUsage, "--database-url"},
		{"user create ann --allow orders", exitUsage, "publish,consume:orders.#"},
		{"user alter ann", exitUsage, "say what to change"},
		{"token create ann --ttl 0s", exitUsage, "greater than 0"},
		{"status --token-file /does/not/exist", exitFailed, "read the token"},
		{"serve --listen nowhere", exitFailed, "listen address"},
		{"status --url http://127.0.0.1:1", exitFailed, "no broker responds at http://127.0.0.1:1"},
		{"rebuild --url http://127.0.0.1:1", exitFailed, "leat serve"},
	} {
		t.Run(c.args, func(t *testing.T) {
			t.Parallel()
			got := command(t.Context(), "", strings.Fields(c.args)...)
			require.Equal(t, c.code, got.Code, got.Errs)
			require.Contains(t, got.Errs, c.says)
			require.Empty(t, got.Out)
		})
	}
}

func TestHelp(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{nil, {"--help"}, {"channel"}, {"publish", "--help"}, {"--version"}} {
		got := command(t.Context(), "", args...)
		require.Equal(t, exitOK, got.Code)
		require.NotEmpty(t, got.Out)
	}
	help := command(t.Context(), "").Out
	require.Regexp(t, `\A.*\n\n(  leat .*\n){3}`, help, "it begins with three examples")
	require.Regexp(t, `Additional help topics:\n +leat exit-codes`, help)
	require.Contains(t, command(t.Context(), "", "help", "exit-codes").Out, "130  interrupted")
	for _, c := range rootCommand(&cli{}).Commands() {
		require.NotEmpty(t, c.Short, c.Name())
	}
}

// Client commands run against one shared broker. Most other CLI tests are in testdata/script.
func TestCommands(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--seal", "1h", "--log-retention", "2160h")
	broker.Leat("channel", "declare", "jobs", "--lease", "10m", "--base-delay", "1h", "--max-delay", "1h", "--non-retryable", "bad")

	sub(broker, "point", checkPoints)
	sub(broker, "relay", func(t *testing.T, p *clitest.Process) { checkRelays(t, p, pool) })
	sub(broker, "publish lines", checkPublishLines)
	sub(broker, "trace", checkTrace)
	sub(broker, "numbers", checkNumbers)
	sub(broker, "log", checkLog)
	sub(broker, "tasks", func(t *testing.T, p *clitest.Process) { checkTasks(t, p, pool) })
	t.Run("complete", func(t *testing.T) {
		names := func(args ...string) string {
			return command(t.Context(), "", append([]string{"__complete", "--url", broker.URL}, args...)...).Out
		}
		require.Contains(t, names("ack", ""), "jobs\n")
		require.NotContains(t, names("tail", ""), "jobs\n", "it is a queue")
		require.NotContains(t, names("ack", "jobs", ""), "jobs\n", "a receipt follows")
	})
	t.Run("interrupted", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		got := command(ctx, "", "poll", "jobs", "--wait", "30s", "--url", broker.URL)
		require.Equal(t, exitInterrupted, got.Code)
		require.Empty(t, got.Errs)
	})
	t.Run("not a broker", func(t *testing.T) {
		got := command(t.Context(), "", "status", "--url", broker.URL+"/elsewhere")
		require.Equal(t, exitNoResult, got.Code)
		require.Contains(t, got.Errs, "not_found")
	})
}

// sub runs a part of the test.
func sub(p *clitest.Process, name string, part func(t *testing.T, p *clitest.Process)) {
	outer := p.T
	outer.Run(name, func(t *testing.T) {
		p.T = t
		defer func() { p.T = outer }()
		part(t, p)
	})
}

func checkPublishLines(t *testing.T, p *clitest.Process) {
	lines := "{\"payload\":1}\n\n{\"payload\":2,\"routingKey\":\"k\"}\n"
	require.Contains(t, p.Exits(exitOK, lines, "publish", "jobs", "--ndjson").Out, "published 2 messages")
	bad := lines + "{\"payload\":3,\"priority\":99}\n{\"payload\":4,\"ttl\":\"-1s\"}\n"
	refused := p.Exits(exitFailed, bad, "publish", "jobs", "--ndjson")
	require.Contains(t, refused.Errs, "Line 4: priority")
	require.Contains(t, refused.Errs, "line 5: ttl: invalid_field")
	partly := p.Exits(exitRefused, bad, "publish", "jobs", "--ndjson", "--partial")
	require.Contains(t, partly.Out, "published 2 messages")
	require.Contains(t, partly.Errs, "line 4: priority")

	// Input larger than one batch prints a line per batch, and indexes continue across batches.
	many := strings.Repeat("{\"payload\":0}\n", maxBatchLines)
	responses := p.Exits(exitOK, many+lines, "publish", "jobs", "--ndjson", "-o", "json").Out
	require.Equal(t, 2, strings.Count(responses, "\n"))
	refused = p.Exits(exitFailed, many+"{}\n", "publish", "jobs", "--ndjson")
	require.Contains(t, refused.Errs, "after 1000 messages were published")
	require.Contains(t, refused.Errs, "Line 1001")
	require.Contains(t, p.Leat("purge", "jobs", "-y"), "2006 messages removed")
	p.Exits(exitNoResult, "", "poll", "jobs")
	require.JSONEq(t, `{"deliveries":[]}`, p.Exits(exitNoResult, "", "poll", "jobs", "-o", "json").Out)
}

// checkTasks checks that maintenance tasks fail while a SQL function is missing, and that the manual describes them
// all.
func checkTasks(t *testing.T, p *clitest.Process, pool *pgxpool.Pool) {
	page := clitest.ReadFile(t, "../../../../docs/reference/tasks.md")
	tasks := clitest.Value[api.Status](p, "status").Tasks
	require.NotEmpty(t, tasks)
	for _, task := range tasks {
		require.Contains(t, page, "\n| `"+task.Name+"` |")
	}
	// Without a retention to enforce, the task would not call its function.
	_, err := pool.Exec(t.Context(), `select leat_core.declare_channel('retained', 'stream', 'stream', '{"retention_age": "01:00:00"}', 'test')`)
	require.NoError(t, err)
	defer p.Leat("channel", "delete", "retained")
	failed := regexp.MustCompile(`task streams +failed .*trim_streams\(integer, \w+\) does not exist`)
	for _, c := range []struct {
		sql   string
		fails bool
	}{
		{`alter function leat_core.trim_streams rename to gone`, true},
		{`alter function leat_core.gone rename to trim_streams`, false},
	} {
		_, err := pool.Exec(t.Context(), c.sql)
		require.NoError(t, err)
		require.Eventually(t, func() bool { return failed.MatchString(p.Leat("status")) == c.fails }, timeout, 50*time.Millisecond)
	}
	recovered := regexp.MustCompile(`"a maintenance task works again".*"task":"streams"`) // logged after the status has changed
	require.Eventually(t, func() bool { return recovered.MatchString(p.Log()) }, timeout, 10*time.Millisecond)
}

// checkNumbers checks that the statistics catch up with the log.
func checkNumbers(t *testing.T, p *clitest.Process) {
	p.Leat("publish", "jobs", "1", "--key", "failing")
	receipt := clitest.Value[api.PollResult](p, "poll", "jobs", "--key", "failing").Deliveries[0].Receipt
	p.Leat("nack", "jobs", receipt, "--reason", "no stock")
	last := clitest.Value[api.Status](p, "status").LastPosition
	require.Eventually(t, func() bool {
		list := clitest.Value[api.ProjectionList](p, "projection", "list").Projections
		return len(list) == 4 && !slices.ContainsFunc(list, func(one api.Projection) bool { return one.Position < last })
	}, timeout, 50*time.Millisecond)
	require.Contains(t, p.Leat("stats", "jobs"), "FIRST DELIVERY P50")
	require.Positive(t, clitest.Value[api.StatisticsList](p, "stats", "jobs", "--since", "90m", "--step", "5m").Statistics[0].Published)
	require.NotEmpty(t, clitest.Value[api.ConsumerList](p, "consumers", "-n", "1").Consumers)
	require.Contains(t, p.Leat("consumers", "jobs"), "LAST SEEN")
	require.Contains(t, p.Leat("failures", "jobs"), "no stock")
	require.Contains(t, p.Exits(exitNoResult, "", "stats", "nope").Errs, "channel_not_found")
	require.Contains(t, p.Leat("projection", "stop", "consumers"), "stopped")
	require.Contains(t, p.Leat("projection", "stop", "consumers"), "it was stopped before")
	require.Contains(t, p.Leat("status"), "consumers live: stopped")
	require.Contains(t, p.Leat("projection", "start", "consumers"), "started")
	require.Contains(t, p.Leat("projection", "retry", "consumers"), "it has not failed")
	require.Contains(t, p.Leat("projection", "skip", "consumers"), "it has not failed")
	require.Contains(t, p.Leat("projection", "rebuild", "consumers"), "being rebuilt")
	require.Eventually(t, func() bool {
		list := clitest.Value[api.ProjectionList](p, "projection", "list").Projections
		return len(list) == 4 && list[1].Name == "consumers" && list[1].Generation == 2 && list[1].State == "live"
	}, timeout, 50*time.Millisecond)
	require.Contains(t, p.Exits(exitNoResult, "", "projection", "stop", "nope").Errs, "projection_not_found")
	p.Exits(exitUsage, "", "stats", "--step", "90s")
	p.Exits(exitUsage, "", "consumers", "-n", "0")
}

func checkLog(t *testing.T, p *clitest.Process) {
	// leat log prints each event once and in order, across several pages.
	var last domain.Position
	n := 0
	for line := range strings.Lines(p.Leat("log")) {
		var event api.Event
		require.NoError(t, json.Unmarshal([]byte(line), &event))
		require.Greater(t, event.Position, last)
		last = event.Position
		n++
	}
	require.Greater(t, n, 2000)
	require.Equal(t, 1, strings.Count(p.Leat("log", "--kind", "message.purged", "--since", "1h", "-n", "1"), "\n"))
	require.Empty(t, p.Leat("log", "--until", "2020-01-01T00:00:00Z"))
	require.Contains(t, p.Leat("log", "--reverse", "-n", "1"), fmt.Sprintf(`{"position":%d,`, last))
	following := p.Go("log", "--follow", "--from", last.String())
	require.Eventually(t, func() bool { return strings.Contains(following.Output(), "\n") }, timeout, 10*time.Millisecond)
	p.Leat("channel", "declare", "followed")
	require.Eventually(t, func() bool { return strings.Count(following.Output(), "\n") == 2 }, timeout, 10*time.Millisecond)
	require.Equal(t, exitInterrupted, following.Interrupt())
	require.Contains(t, following.Output(), `"channel":"followed"`)
	checkAsOf(t, p)
	require.Contains(t, p.Exits(exitFailed, "", "log", "--from", "99999999").Errs, "position_ahead")
	p.Leat("channel", "alter", "jobs", "--max-deliveries", "9")
	require.Contains(t, p.Leat("log", "--kind", "channel.altered", "--actor", "tester", "-o", "table"), "channel.altered jobs")
	p.Leat("publish", "jobs", "x", "--key", "read again")
	require.Equal(t, 1, strings.Count(p.Leat("log", "--key", "read again"), "\n"))
	require.NotContains(t, p.Exits(exitFailed, "", "log", "--cursor", "x").Errs, "go on with")
	require.Contains(t, p.Exits(exitNoResult, "", "log", "--channel", "none").Errs, "channel_not_found")
}

// checkAsOf queries a queue as of before and after a publish.
func checkAsOf(t *testing.T, p *clitest.Process) {
	p.Leat("channel", "declare", "past", "--mode", "fifo")
	id := clitest.Value[api.PublishResult](p, "publish", "past", "x", "--key", "k").Messages[0].MessageID.String()
	receipt := clitest.Value[api.PollResult](p, "poll", "past").Deliveries[0].Receipt
	p.Leat("nack", "past", receipt, "--action", "deadLetter", "--reason", "gone")

	require.EqualValues(t, 1, clitest.Value[api.Channel](p, "channel", "show", "past", "--as-of", id).Counts.Ready)
	require.EqualValues(t, 1, clitest.Value[api.Channel](p, "channel", "show", "past", "--as-of", "1us").Counts.Dead)
	require.Regexp(t, `(?m)^past +fifo queue +1 `, p.Leat("channel", "list", "--as-of", id))
	require.Contains(t, p.Leat("peek", "past", "--as-of", id), "ready")
	require.Contains(t, p.Leat("message", id, "--as-of", id), "ready")
	require.NotContains(t, p.Leat("dead-letters", "list", "past", "--as-of", id), "gone")
	require.Contains(t, p.Leat("dead-letters", "list", "past", "--as-of", time.Now().Format(time.RFC3339Nano)), "gone")
	require.Empty(t, clitest.Value[api.CircuitPage](p, "circuit", "list", "--queue", "past", "--as-of", id).Circuits)
	require.Len(t, clitest.Value[api.CircuitPage](p, "circuit", "list", "--queue", "past", "--as-of", "1us").Circuits, 1)
	require.Contains(t, p.Exits(exitNoResult, "", "peek", "past", "--as-of", "24h").Errs, "channel_not_found")
	require.Contains(t, p.Exits(exitUsage, "", "peek", "past", "--as-of", "then").Errs, "nor an age")
	require.Contains(t, p.Exits(exitUsage, "", "peek", "past", "--as-of", "1", "--from", "1").Errs, "--from")
	require.Contains(t, p.Exits(exitFailed, "", "channel", "list", "--as-of", "99999999").Errs, "position_ahead")
}
