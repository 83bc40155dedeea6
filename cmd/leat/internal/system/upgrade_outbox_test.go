package system

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// firstOutboxGrants are those of the manual of 1.15.0.
const firstOutboxGrants = `
grant usage on schema leat to shop, forwarder;
grant execute on function leat.publish, leat.publish_batch to shop;
grant select, delete on leat.outbox to forwarder;
grant select, insert, update, delete on leat.outbox_state, leat.outbox_progress, leat.outbox_refusals to forwarder;`

// An outbox of the first release that had one works with that release's forwarder and with today's, before and after today's migration.
func TestUpgradeKeepsAnOutbox(t *testing.T) {
	t.Parallel()
	old, today := filepath.Join(releaseFolder(t, "1.15.0"), "leat"), clitest.Program(t)
	server := dbtest.Cluster(t, nil)
	clitest.InDatabase(t, server.URL(), `create role migrator; create role shop; create role forwarder`)
	for name, program := range map[string]string{"old": old, "new": today} {
		t.Run(name+" broker", func(t *testing.T) {
			broker := serveRelease(t, program, "--database-url", dbtest.URL(dbtest.NewEmpty(t)))
			broker.Sendf("PUT /v1/channels/all", `{"kind":"stream"}`)
			broker.Sendf("PUT /v1/channels/sales", `{"kind":"exchange","type":"fanout"}`)
			broker.Sendf("PUT /v1/links", `{"source":"sales","target":"all"}`)
			clitest.InDatabase(t, server.URL(), `create database `+name+`_shop owner migrator template template0`)
			as := func(role string) string { return server.URL() + "&dbname=" + name + "_shop&role=" + role }
			clitest.InDatabase(t, as("migrator"), outputOf(t, old, "outbox", "sql")+firstOutboxGrants)
			publish := func(call string) {
				clitest.InDatabase(t, as("shop"), `set leat.client = 'checkout'; select leat.`+call)
			}
			forward := func(program string) {
				t.Helper()
				p := clitest.Start(t, program, clitest.Environ(), "outbox", "run", "shop", "--from", as("forwarder"), "--url", broker.URL)
				p.AwaitLine("forwarding the outbox")
				require.Eventually(t, func() bool { return clitest.InDatabase(t, as("forwarder"), `select count(*) from leat.outbox`) == "0" },
					timeout, 20*time.Millisecond)
				require.Equal(t, exitOK, p.Stop(syscall.SIGTERM))
			}
			stored := func() (payloads string, last api.StreamMessage) {
				for _, last = range clitest.Decode[api.StreamPage](t, broker.Get("/v1/streams/all/messages?from=earliest&limit=1000")).Messages {
					payloads += string(last.Payload)
				}
				return payloads, last
			}

			publish(`publish('all', '1', dedup_id => 'a')`)
			forward(old)
			publish(`publish('all', '1', dedup_id => 'a')`)
			publish(`publish(case when n % 2 = 0 then 'all' else 'sales' end, (n % 2)::text) from generate_series(1, 200) n`)
			forward(today)
			want := "1" + strings.Repeat("10", 100)

			publish(`publish('all', '2')`)
			const fileSQL = `select pg_relation_filenode('leat.outbox')`
			file := clitest.InDatabase(t, as("migrator"), fileSQL)
			require.Equal(t, file, clitest.InDatabase(t, server.URL()+"&dbname="+name+"_shop", outputOf(t, today, "outbox", "sql")+fileSQL),
				"a superuser applies the migration, which rewrites no row")
			publish(`publish('all', '1', dedup_id => 'a')`)
			publish(`publish('all', '9', dedup_id => 'a')`)
			publish(`publish('all', '3')`)
			forward(today)
			payloads, last := stored()
			require.Equal(t, want+"23", payloads)
			require.Equal(t, name == "new", strings.Contains(string(last.Headers), "checkout"))

			clitest.InDatabase(t, as("migrator"), `update leat.outbox_set_aside set dedup_id = 'forgotten'`) // as after the window
			publish(`publish('all', '4')`)
			forward(old)
			outputOf(t, old, "outbox", "status", "--from", as("forwarder"))
			payloads, _ = stored()
			require.Equal(t, want+"234", payloads)

			row := command(t.Context(), "", "outbox", "status", "--from", as("forwarder"), "--field", "setAsideRows.row")
			outputOf(t, today, "outbox", "send", strings.TrimSpace(row.Out), "--from", as("forwarder"))
			forward(old)
			payloads, _ = stored()
			require.Equal(t, want+"2349", payloads)
			require.Equal(t, "f", clitest.InDatabase(t, as("shop"),
				`select has_table_privilege('leat.outbox_set_aside', 'select') or has_function_privilege('leat.outbox_send(bigint)', 'execute')`))
		})
	}
}
