package cli

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestOutbox(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", dbtest.SmallPool(database), "--projections=false")
	app := dbtest.URL(dbtest.NewEmpty(t))
	file := filepath.Join(t.TempDir(), "app.url")
	clitest.WriteFile(t, file, app+"\n")
	outbox := func(code int, args ...string) clitest.Result {
		t.Helper()
		return broker.Exits(code, "", append([]string{"outbox", "--from", "file:" + file}, args...)...)
	}

	require.Contains(t, broker.Exits(exitUsage, "", "outbox", "run", "shop").Errs, "--from or LEAT_OUTBOX_FROM")
	require.NotContains(t, broker.Exits(exitFailed, "", "outbox", "status", "--from", "postgres://ann:secret@/app?port=x").Errs, "secret")
	require.Contains(t, outbox(exitFailed, "status").Errs, "has no outbox")
	outbox(exitUsage, "run", " shop")

	clitest.InDatabase(t, app, broker.Leat("outbox", "sql")+`select leat.publish('missing', '1'), leat.publish('orders', '2')`)
	require.Regexp(t, `waiting +2\noldest +\d`, outbox(exitOK, "status", "--max-age", "1h").Out)
	require.Contains(t, outbox(exitDifferent, "status", "--max-age", "1ns").Errs, "check that leat outbox run is running")

	broker.Leat("channel", "declare", "orders")
	forwarder := broker.Go("outbox", "run", "shop", "--from", app)
	require.JSONEq(t, "2", string(broker.Take("orders").Payload))
	require.Equal(t, "missing", forwarder.AwaitLine("the broker refuses a row, which holds back its channel")["channel"])
	require.Regexp(t, `refused +row 1 for missing, attempt \d+: channel_not_found`, outbox(exitDifferent, "status").Out)
	outbox(exitNoResult, "skip", "2")
	require.Equal(t, "1\n", outbox(exitOK, "skip", "1", "--field", "deleted").Out)
	require.Eventually(t, func() bool { return clitest.InDatabase(t, app, `select count(*) from leat.outbox`) == "0" }, timeout, 10*time.Millisecond)

	clitest.InDatabase(t, app, `select leat.publish_batch('orders', '{3,4}'::text[], dedup_ids => '{a,a}', actor => 'checkout')`)
	require.Regexp(t, `published, in an outbox since \d.*/checkout`, broker.Leat("trace", broker.Take("orders").MessageID.String()))
	require.Regexp(t, `set aside +row 4 for orders: dedup_conflict`, outbox(exitDifferent, "status").Out)
	outbox(exitNoResult, "send", "3")
	require.Equal(t, "orders\n", outbox(exitOK, "send", "4", "--field", "channel").Out)
	require.JSONEq(t, "4", string(broker.Take("orders").Payload))
	require.Equal(t, exitOK, forwarder.Interrupt())
	require.JSONEq(t, `{"name":"shop","waiting":0,"oldestSeconds":0,"forwarded":3,"expired":0,"duplicates":0,"unroutable":0,
		"failing":false,"refused":[],"setAside":0,"setAsideRows":[]}`, outbox(exitOK, "status", "-o", "json").Out)
}
