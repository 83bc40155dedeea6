package projections_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
)

// world is a broker without background work, so that only the test changes its database.
type world struct {
	*commands.Broker
	t      *testing.T
	pool   *pgxpool.Pool
	views  *projections.Views
	random *rand.Rand
}

func newWorld(t *testing.T, pool *pgxpool.Pool, seed uint64) *world {
	t.Helper()
	logger := slog.New(slog.DiscardHandler)
	exec(t, pool, `create table public.outbox ("offset" bigserial, uuid text default '', payload json, metadata json,
		transaction_id xid8 default pg_current_xact_id())`)
	return &world{commands.New(commands.Config{Pool: pool, Logger: logger}), t, pool, projections.New(pool, logger), rand.New(rand.NewPCG(seed, 0))}
}

func (w *world) pick(from ...string) string { return from[w.random.IntN(len(from))] }
func (w *world) flip() bool                 { return w.random.IntN(2) == 0 }
func (w *world) channel() string            { return w.pick("q1", "q2", "f1", "s1", "x1") }
func (w *world) queue() string              { return w.pick("q1", "q2", "f1") }
func (w *world) name() string               { return w.pick("a", "b") }

func (w *world) sql(sql string, args ...any) error {
	_, err := w.pool.Exec(w.t.Context(), sql, args...)
	return eventstore.FromPg(err)
}

func (w *world) texts(sql string, args ...any) []string {
	w.t.Helper()
	rows, err := w.pool.Query(w.t.Context(), sql, args...)
	require.NoError(w.t, err)
	texts, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(w.t, err)
	return texts
}

func failure[T any](_ T, err error) error { return err }

func declaration(name string) commands.Change {
	spec := map[byte]commands.ChannelSpec{
		'f': {Mode: spec.FIFO}, 's': {Kind: spec.Stream}, 'x': {Kind: spec.Exchange, Type: spec.Fanout},
	}[name[0]]
	spec.Name = name
	return commands.DeclareChannel{Spec: spec}
}

// steps returns a random command of each kind. In this order they fill every table; removals come last.
func (w *world) steps() (adding, removing []func() error) {
	ctx := w.t.Context()
	change := func(changes ...commands.Change) error { return failure(w.Change(ctx, "ann", changes...)) }
	permissions := func() []spec.Permission {
		return []spec.Permission{{Channels: w.pick("#", "q.*"), Rights: []string{w.pick("read", "publish")}}}
	}
	publish := func() error {
		return w.sql(`select leat.publish($1, 'x', routing_key => $2, dedup_id => $3)`, w.channel(), w.name(), strconv.Itoa(w.random.IntN(50)))
	}
	adding = []func() error{
		func() error {
			return change(declaration("q1"), declaration("q2"), declaration("f1"), declaration("s1"), declaration("x1"))
		},
		func() error {
			return change(commands.DeclareLink{Spec: spec.LinkSpec{Source: "x1", Target: w.pick("q1", "f1", "s1")}},
				commands.DeclareLink{Spec: spec.LinkSpec{Source: "f1", Target: w.pick("q2", "s1"), Match: spec.Match{
					Type: spec.MatchHeaders, Headers: json.RawMessage(`{"any": null, "n": 1}`),
				}}})
		},
		func() error {
			return change(commands.AlterChannel{Name: w.queue(), Patch: commands.PolicyPatch{
				DedupWindow: new(time.Duration(1+w.random.IntN(9)) * time.Hour), DeadLetterTo: new(w.pick("", "q2")), DeadLetterKey: new(w.pick("", "ü")),
				Retry: commands.RetryPatch{Jitter: new(w.random.Float64())}, Limit: commands.LimitPatch{Messages: new(int64(w.random.IntN(2) * 100))},
			}})
		},
		func() error {
			return w.sql(`select leat.alter_link(max(id), jsonb_build_object('enabled', $1::boolean, 'rewrite_key', nullif($2, 'a'))) from leat.links`, w.flip(), w.name())
		},
		publish, publish, publish,
		func() error {
			return failure(w.CreateUser(ctx, "ann", commands.UserSpec{Name: w.name(), Role: "admin", Permissions: permissions(), Token: new(commands.NewSecret())}))
		},
		func() error {
			return w.sql(`select leat_core.declare_vhost(($1::text, 'quorum', jsonb_object_agg(u.name, '{"read": "^q"}'::jsonb), '{}', 0,
				'{"e": {"pattern": "^q", "expectedWait": "1h0m0s"}}'), 'ann')
				from leat.users u having count(*) > 0`, w.name())
		},
		func() error {
			return failure(w.DeclareSchedule(ctx, "ann", commands.ScheduleSpec{
				Name: w.name(), Channel: w.queue(), Cron: w.pick("0 0 * * *", "5 0 * * *"), Payload: []byte{0, 255}, TTL: time.Hour,
				Overlap: w.pick("allow", "skip"),
			}))
		},
		func() error {
			return w.sql(`select leat_core.advance_schedule(name, next_at + '1 day', next_at, 1) from leat.schedules`)
		},
		func() error {
			return failure(w.DeclareRelay(ctx, "ann", commands.RelaySpec{Name: w.name(), Table: "outbox", Channel: "q1", Latest: w.flip()}))
		},
		func() error {
			return errors.Join(w.sql(`insert into outbox (payload) values ('1')`), w.sql(`select leat_core.relay_step(name, 1) from leat.relays`))
		},
		func() error {
			return failure(w.DeclareMirror(ctx, "ann", commands.MirrorSpec{Name: w.name(), Stream: w.pick("", "s1"), Target: "nats://nats.invalid/" + w.name()}))
		},
		func() error {
			return failure(w.AppendDurable(ctx, commands.DurableAppend{
				Stream: "s1", Producer: w.name(), Epoch: w.random.Int64(), Messages: []commands.Message{{Payload: []byte("1")}},
			}))
		},
		func() error {
			return failure(w.NoteConfiguration(ctx, "ann", fmt.Appendf(nil, `{"files": [%q]}`, w.name())))
		},
	}
	return adding, []func() error{
		func() error { return w.sql(`select leat.poll($1, lease => '1 hour')`, w.queue()) },
		func() error {
			return w.sql(`select leat.ack($1, array_agg(receipt)) from leat.poll($1) having count(*) > 0`, w.queue())
		},
		func() error {
			return w.sql(`select leat.nack($1, array_agg(receipt), 'deadLetter') from leat.poll($1) having count(*) > 0`, w.queue())
		},
		func() error {
			return change(commands.DeleteChannel{Name: w.channel(), Force: true, If: commands.Precondition{Empty: w.flip()}})
		},
		func() error { return w.sql(`select leat.delete_link(max(id)) from leat.links`) },
		func() error {
			return w.AlterUser(ctx, "ann", w.name(), commands.UserPatch{Disabled: new(w.flip()), Permissions: new(permissions()), Claims: &[]string{"g=" + w.name()}})
		},
		func() error {
			return w.RevokeToken(ctx, "ann", w.pick(w.texts(`select id from leat.tokens order by created_at`)...))
		},
		func() error { return w.DeleteUser(ctx, "ann", w.name()) },
		func() error {
			return w.sql(`select leat_core.change_catalog(jsonb_build_array(jsonb_build_object('op', 'delete_vhost', 'name', $1::text)), 'ann')`, w.name())
		},
		func() error { return w.PauseSchedule(ctx, "ann", w.name(), w.pick("", "audit")) },
		func() error {
			return w.sql(`select leat_core.skip_schedule(name, next_at::text, (next_at + '1 day')::text) from leat.schedules`)
		},
		func() error { return w.DeleteSchedule(ctx, "ann", w.name()) },
		func() error { return w.DeleteRelay(ctx, "ann", w.name()) },
		func() error { return w.SkipMirror(ctx, "ann", w.name(), 1) },
		func() error { return w.DeleteMirror(ctx, "ann", w.name()) },
	}
}

// fill gives every table of the catalog a row.
func (w *world) fill() {
	w.t.Helper()
	adding, _ := w.steps()
	for i, step := range adding {
		require.NoError(w.t, step(), "step %d", i)
	}
}

// play runs random commands. They may be refused, but not as malformed.
func (w *world) play(n int) {
	w.t.Helper()
	steps := slices.Concat(w.steps())
	for range n {
		if err := steps[w.random.IntN(len(steps))](); err != nil {
			var refusal *domain.Error
			require.ErrorAs(w.t, err, &refusal)
			require.False(w.t, refusal.Code == domain.InvalidField && refusal.Field != "offset", err)
		}
	}
}

// state returns every row of the catalog, of the secrets, and of the read models of messages.
func (w *world) state() (rows []string) {
	w.t.Helper()
	tables := w.texts(`select name from leat_core.catalog_tables()`)
	for _, table := range append(tables, "passwords", "token_secrets", "dedup", "streams", "stream_heads", "queue_messages") {
		rows = append(rows, w.texts(`select $1 || to_jsonb(t)::text from leat.`+table+` t order by 1`, table)...)
	}
	return append(rows, w.texts(`select concat(pg_sequence_last_value('leat.channels_id_seq') >= max(id)) from leat.channels`)...)
}

func (w *world) differences() (texts []string) {
	w.t.Helper()
	found, err := w.views.Verify(w.t.Context(), false, 100)
	require.NoError(w.t, err)
	for _, d := range found {
		texts = append(texts, fmt.Sprintf("log %s, view %s", d.Log, d.View))
	}
	return texts
}

func (w *world) rebuild() {
	w.t.Helper()
	require.NoError(w.t, failure(w.views.Rebuild(w.t.Context(), time.Minute)))
	require.Empty(w.t, w.differences())
}

// requireRebuildable empties all read models, and expects the same rows after a rebuild.
func (w *world) requireRebuildable() {
	w.t.Helper()
	require.Empty(w.t, w.differences())
	exec(w.t, w.pool, `update leat.relays set failure = null, failed_at = null`) // a worker's status is not in the log
	live := w.state()
	exec(w.t, w.pool, w.texts(`select 'truncate ' || string_agg(c.oid::regclass::text, ', ') || ' restart identity cascade'
		from pg_class c where starts_with(obj_description(c.oid, 'pg_class'), 'read model:')`)[0])
	w.rebuild()
	require.Equal(w.t, live, w.state())
}

func TestG1CatalogModel_Long(t *testing.T) {
	t.Parallel()
	for seed := range dbtest.Rounds(2, 20) {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, dbtest.New(t), uint64(seed))
			w.fill()
			// Three cases: no catalog snapshot, a snapshot of a past position as retention writes it, and the snapshot
			// that an upgrade writes.
			for _, snapshot := range []string{
				`select`, `select leat_core.snapshot_catalog(max(position)) from leat.events where kind = 'config.applied'`, `select leat_core.after_migration_32()`,
			} {
				w.play(60)
				exec(t, w.pool, snapshot)
				links, position := w.texts(`select l::text from leat.links l order by id`), w.texts(`select max(position)::text from leat.events`)[0]
				w.play(40)
				require.Equal(t, links, w.texts(`select l::text from leat_core.catalog_at(null::leat.links, $1) l order by id`, position))
				w.requireRebuildable()
				w.requireRestorable()
			}
		})
	}
}
