package commands_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// In these statements, @ is the prefix of one scenario's channels. Queue @q has a dead letter with the key d, a leased
// and a waiting message with the key k, and a waiting one with the key w.
const isolationFixture = `
select leat_core.declare_channel('@q', 'queue', 'MODE', '{"lease": "1 h"}', 't'), leat_core.declare_channel('@t', 'queue', 'MODE', '{}', 't'),
    leat_core.declare_channel('@l', 'queue', 'MODE', '{"limit_messages": 1}', 't'),
    leat_core.declare_channel('@x', 'exchange', 'fanout', '{}', 't'), leat_core.declare_channel('@y', 'exchange', 'fanout', '{}', 't');
select leat.declare_link('@x', '@t'), leat.publish('@q', '1', 'd');
select leat.nack('@q', array(select receipt from leat.poll('@q')), 'deadLetter');
select leat.publish('@q', '2', 'k');
insert into receipts select '@', receipt from leat.poll('@q');
select leat.publish('@q', '3', 'k'), leat.publish('@q', '4', 'w')`

const (
	itsReceipts = `array(select receipt from receipts where scenario = '@')`
	itsLink     = `(select min(l.id) from leat.links l join leat.channels c on c.id = l.target_id where c.name = '@t')`
)

// isolationCalls are the SQL calls to test in a transaction whose snapshot is out of date.
var isolationCalls = map[string]string{
	"publish":      `select leat.publish('@q', '5', 'k'), leat.publish('@q', '6', 'd'), leat.publish('@q', '7', 'new')`,
	"deduplicate":  `select leat.publish('@q', '8', 'w', dedup_id => 'once')`,
	"fill":         `select leat.publish('@l', '9', 'k')`,
	"route":        `select leat.publish('@x', '10', 'k')`,
	"poll":         `select leat.poll('@q')`,
	"ack":          `select leat.ack('@q', ` + itsReceipts + `)`,
	"reject":       `select leat.nack('@q', ` + itsReceipts + `, 'deadLetter')`,
	"release":      `select leat.release('@q', ` + itsReceipts + `)`,
	"extend":       `select leat.extend('@q', ` + itsReceipts + `, '2 h')`,
	"cancel":       `select leat.cancel('@q', 'k')`,
	"recover":      `select leat.recover_all('@q')`,
	"redrive":      `select leat.recover_all('@q', target => '@t')`,
	"open":         `select leat.open_circuit('@q', 'k'), leat.open_circuit('@q', 'd')`,
	"close":        `select leat.close_circuit('@q', 'd', true)`,
	"link":         `select leat.declare_link('@x', '@y'), leat.declare_link('@y', '@q')`,
	"link back":    `select leat.declare_link('@y', '@x')`,
	"disable link": `select leat.alter_link(` + itsLink + `, '{"enabled": false}')`,
	"delete link":  `select leat.delete_link(` + itsLink + `)`,
}

// isolationChanges are statements that commit after the tested call has taken its snapshot. The isolationCalls are also
// used in that role.
var isolationChanges = map[string]string{
	"delete":        `select leat_core.delete_channel('@q', true, 't')`,
	"delete target": `select leat_core.delete_channel('@t', true, 't')`,
	"limit":         `select leat_core.alter_channel('@q', '{"limit_messages": 100}', 't')`,
}

// The outcome lists messages, circuits, links, wrong queue sizes, and what a consumer gets next.
const isolationOutcome = `
select replace(concat_ws(' | ',
    (select string_agg(concat_ws(':', channel, routing_key, state), ' ' order by channel, routing_key, state) from leat.queue_messages where channel ^@ '@'),
    (select string_agg(k.routing_key || ':' || k.state, ' ' order by k.routing_key) from leat.circuits k join leat.channels c on c.id = k.channel_id where c.name ^@ '@'),
    (select string_agg(concat_ws('>', s.name, t.name, l.enabled), ' ' order by s.name, t.name)
        from leat.links l join leat.channels s on s.id = l.source_id join leat.channels t on t.id = l.target_id where s.name ^@ '@'),
    (select count(*) from leat_core.wrong_sizes() w join leat.channels c on c.id = w.channel_id where c.name ^@ '@'),
    (select string_agg(encode(p.payload, 'escape'), ' ' order by p.payload)
        from leat.channels c, leat.poll(c.name, 100) p where c.name = '@q' and c.deleted_at is null)), '@', '')`

type isolationLab struct {
	pool      *pgxpool.Pool
	mode      string
	scenarios int
}

// play runs two SQL statements. It opens a transaction and takes its snapshot, commits the first statement in another
// session, and then runs the second on the stale snapshot. If the snapshot or the isolation level is rejected, it
// retries at read committed.
func (l *isolationLab) play(t *testing.T, level pgx.TxIsoLevel, first, second string) (outcome string) {
	t.Helper()
	l.scenarios++
	sql := strings.NewReplacer("^@", "^@", "@", fmt.Sprintf("s%d.", l.scenarios), "MODE", l.mode).Replace
	exec(t, l.pool, sql(isolationFixture))
	refused := func(err error) bool {
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok && (pg.Code == "40001" || pg.Code == "25000") {
			return true
		} else if !ok || !strings.HasPrefix(pg.Code, "LE") {
			require.NoError(t, err)
		}
		return false
	}
	run := func(statement string) {
		_, err := l.pool.Exec(ctx, sql(statement))
		require.False(t, refused(err))
	}
	if refused(pgx.BeginTxFunc(ctx, l.pool, pgx.TxOptions{IsoLevel: level}, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `select 1`)
		require.NoError(t, err)
		run(first)
		_, err = tx.Exec(ctx, sql(second))
		return err
	})) {
		run(second)
	}
	run(`select leat.sweep(null)`)
	if first == isolationChanges["limit"] { // at any isolation level, the task "sizes" counts what was under way then
		run(`select leat_core.mend_sizes()`)
	}
	require.NoError(t, l.pool.QueryRow(ctx, sql(isolationOutcome), pgx.QueryExecModeExec).Scan(&outcome))
	return outcome
}

// A call with an old snapshot has the outcome of one of the two serial orders, or is refused.
func TestSQLCallsWithAnOldSnapshot_Long(t *testing.T) {
	t.Parallel()
	changes := maps.Clone(isolationCalls)
	maps.Copy(changes, isolationChanges)
	// With -short, test only the pairs of call and concurrent change whose conflict Leat has to detect explicitly. A
	// full run tests all pairs.
	delicate := map[string][]string{"link": {"link", "link back", "delete"}, "fill": {"fill"}}
	for _, mode := range []string{"standard", "fifo"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			lab := isolationLab{pool: dbtest.New(t), mode: mode}
			exec(t, lab.pool, `create table receipts (scenario text, receipt text)`)
			for name, call := range isolationCalls {
				for other, change := range changes {
					if testing.Short() && !slices.Contains(delicate[name], other) {
						continue
					}
					t.Run(name+" after "+other, func(t *testing.T) {
						got, serial := lab.play(t, pgx.RepeatableRead, change, call), lab.play(t, pgx.ReadCommitted, change, call)
						if got != serial {
							require.Contains(t, []string{serial, lab.play(t, pgx.ReadCommitted, call, change)}, got)
						}
					})
				}
			}
			require.Empty(t, texts(t, lab.pool, `select v::text from leat_core.verify_views() v`))
		})
	}
}

func TestMaintenanceRefusesAnOldSnapshot(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	for _, level := range []string{"repeatable read", "serializable"} {
		for _, call := range []string{"leat.sweep(null)", "leat_core.checkpoint()", "leat_core.rebuild_views()"} {
			_, err := pool.Exec(ctx, "set transaction isolation level "+level+"; select "+call)
			require.ErrorContains(t, err, "requires the isolation level read committed", call)
		}
	}
}

// A caller's session may read string literals and arrays differently, and format values differently.
func TestSQLCallsUnderHostileSettings_Long(t *testing.T) {
	t.Parallel()
	outcomes := map[bool][]string{}
	for _, hostile := range []bool{false, true} {
		pool := dbtest.New(t)
		exec(t, pool, `create table receipts (scenario text, receipt text)`)
		caller := connectPlain(t, dbtest.URL(pool), func(c *pgxpool.Config) {
			for name, value := range dbtest.HostileSettingsOf(t, pool) {
				if hostile && !strings.HasSuffix(name, "_timeout") && name != "default_transaction_isolation" && name != "exit_on_error" {
					c.ConnConfig.RuntimeParams[name] = value
				}
			}
		})
		lab := isolationLab{pool: caller, mode: "fifo"}
		for _, name := range slices.Sorted(maps.Keys(isolationCalls)) {
			outcomes[hostile] = append(outcomes[hostile], lab.play(t, pgx.Serializable, `select`, isolationCalls[name]))
		}
		exec(t, caller, `select leat_core.declare_channel('e', 'exchange', 'topic', '{}', 't'), leat.declare_link('e', 's1.t', pattern => 'a.*.c+');
			select leat.publish_batch('e', array['a', 'b'], array['a.b.c+', 'a.b.c+']), leat.publish_batch('s1.t', array[decode('00ff5c', 'hex')]),
				leat.publish('s1.t', decode('00ff5c', 'hex')), leat.publish('s1.t', E'\\x41\\'), leat.publish_batch('s1.t', array['{}'::json])`)
		outcomes[hostile] = append(outcomes[hostile], texts(t, pool, `select concat(kind, payload, content_type) from leat.events order by position`)...)
		require.Empty(t, texts(t, pool, `select v::text from leat_core.verify_views() v`))
	}
	require.Equal(t, outcomes[false], outcomes[true])
}
