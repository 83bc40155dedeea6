package system

import (
	"context"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/api/client/projection"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// A read model gets each message once, whether or not the history moves with the stream.
func TestRecipeMoveStream(t *testing.T) {
	t.Parallel()
	for name, versioned := range map[string]bool{"plain": false, "versioned": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, model := newOperator(t), dbtest.URL(dbtest.NewEmpty(t))
			declare := "leat channel declare accounts --kind stream"
			if versioned {
				declare += " --versioned"
			}
			install := func(database string) string {
				broker := o.serve("leat serve --projections=false --database-url '" + database + "'")
				o.run(declare)
				return broker.URL
			}
			pool, first := dbtest.NewURL(t)
			_, second := dbtest.NewURL(t)
			from, to := install(first), install(second)
			o.export("OLD="+from, "NEW="+to)
			clitest.InDatabase(t, model, "create table entries (n serial, amount text)")
			o.run("leat publish accounts 10 --key ann --url $OLD")
			clitest.InDatabase(t, first, `select setval('leat.position_seq', min(high)) from leat.partitions`)
			o.run("leat publish accounts 20 --key ann --url $OLD; leat archive --to nightly --url $OLD")
			dropExpired(t, pool) // the first message is now older than the log

			o.run("leat channel alter accounts --producers nobody --url $OLD")
			o.fails("leat publish accounts 99 --key ann --url $OLD")
			require.NoError(t, projectUntil(t, from, model, "20"))
			require.Equal(t, "0", o.run(recipe(t, "databases.md", "leat point show")+" accounts balances --field lag --url $OLD"))
			publish := "leat publish accounts 30 --key ann --url $NEW"
			if versioned {
				o.run(recipe(t, "databases.md", "republish start"))
				publish += " --expected-version 2"
			}
			o.run(publish)

			require.ErrorIs(t, projectUntil(t, to, model, "30"), projection.ErrOffsetMismatch)
			clitest.InDatabase(t, model, "delete from "+recipe(t, "databases.md", "leat_offsets")+" where stream = 'accounts' and point = 'balances'")
			require.NoError(t, projectUntil(t, to, model, "30"))
			require.Equal(t, "10 20 30", clitest.InDatabase(t, model, "select string_agg(amount, ' ' order by n) from entries"))
		})
	}
}

// An archive that was begun after retention gives the same messages of a stream as the log, and none of an earlier stream
// of that name.
func TestRepublishOfKeptMessages(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	pool, database := dbtest.NewURL(t)
	o.serve("leat serve --projections=false --database-url '" + database + "'")
	o.run("leat channel declare prices --kind stream; leat channel declare jobs; leat channel declare copies")
	clitest.InDatabase(t, database, `select leat.declare_link('prices', 'jobs'); select leat.publish('prices', '0')`)
	clitest.InDatabase(t, database, `select leat_core.delete_channel('prices', true, 'test')`)
	o.run("leat channel declare prices --kind stream; leat publish prices 1")
	second := o.run("leat publish prices 2 --field messageId")
	clitest.InDatabase(t, database, `select setval('leat.position_seq', min(high)) from leat.partitions`)
	o.run("leat publish prices 3; leat archive --to before")
	dropExpired(t, pool)
	o.run("leat archive --to after")

	const count = "leat republish start prices copies --dry-run --field messages "
	for filter, want := range map[string]string{"": "3", "--since 1h": "3", "--from " + second: "2", "--to " + second: "2", "--to-offset 0": "1"} {
		require.Equal(t, want, o.run(count+"--archive after "+filter), filter)
	}
	require.Equal(t, "3", o.run(count+"2>notes"))
	require.Contains(t, o.fails(count+"--archive after --from 1"), "events_gone")
}

// projectUntil copies the stream accounts into the table entries, up to the message with the payload last.
func projectUntil(t *testing.T, broker, database, last string) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	leat, err := client.New(broker, client.Options{})
	require.NoError(t, err)
	defer leat.Close()
	conn, err := pgx.Connect(ctx, database)
	require.NoError(t, err)
	defer conn.Close(ctx)
	config := projection.Config{Stream: "accounts", Point: "balances", Logger: slog.New(slog.DiscardHandler)}
	return projection.Run(ctx, leat, conn, config, func(ctx context.Context, tx pgx.Tx, m client.Message) error {
		amount := string(m.Bytes())
		if _, err := tx.Exec(ctx, "insert into entries (amount) values ($1)", amount); err != nil || amount != last {
			return err
		}
		return client.ErrStop
	})
}
