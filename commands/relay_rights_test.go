package commands_test

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// applicationCodeSQL notes who runs the application's code. Its trigger also tries each way to run later, or as another role.
const applicationCodeSQL = `
create table runs (what text, who name default current_user);
create function note(what text) returns boolean language sql as 'insert into public.runs values (what) returning true';
create function audit() returns trigger language plpgsql as $$
begin
    begin
        reset role;
    exception when insufficient_privilege then
    end;
    set constraints all deferred;
    perform public.note(tg_argv[0]);
    set search_path = public;
    execute format('prepare %I as select 1', tg_argv[0]);
    return null;
end $$;
create trigger audit after delete on watermill_o execute function audit('immediate');
create constraint trigger later after delete on watermill_o initially deferred for each row execute function audit('deferred');
create constraint trigger again after insert on runs initially deferred for each row when (new.what = 'deferred') execute function audit('again');
create view shown as select * from watermill_o where note('view')`

func TestRelayRunsNoCodeOfTheApplicationAsSuperuser(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t) // the test changes the sessions
	b := broker{Broker: commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)}), t: t, pool: pool}
	role := "shop_" + strings.ToLower(rand.Text())
	exec(t, pool, "create role "+role)
	defer exec(t, pool, fmt.Sprintf("drop owned by %s cascade; drop role %[1]s", role))
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.outbox("o", "json")
	exec(t, pool, fmt.Sprintf(`grant all on schema public to %s; alter table watermill_o owner to %[1]s; alter table watermill_o set schema public;
		set local role %[1]s; %s; %s`,
		role, applicationCodeSQL, row("o", 1)))

	b.relay(commands.RelaySpec{Name: "view", Schema: "public", Table: "shown", Channel: "q"})
	require.Equal(t, 1, b.step("view"))
	b.relay(commands.RelaySpec{Name: "table", Schema: "public", Table: "watermill_o", Channel: "q", Remove: true})
	conn, err := pool.Acquire(ctx)
	require.NoError(t, err)
	defer conn.Release()
	const stepSQL = `select leat_core.relay_step('table', 10)`
	_, err = conn.Exec(ctx, stepSQL)
	require.NoError(t, err)
	var left string
	require.NoError(t, conn.QueryRow(ctx, `select current_setting('search_path') || count(*) from pg_prepared_statements where from_sql`).Scan(&left))
	require.Equal(t, "pg_temp0", left)
	require.Equal(t, []string{"1", "1"}, b.published("q"))
	require.Equal(t, []string{"again " + role, "deferred " + role, "immediate " + role, "view " + role},
		texts(t, pool, `select distinct what || ' ' || who from public.runs order by 1`))

	_, err = conn.Exec(ctx, `set search_path = public;
		create or replace function audit() returns trigger language plpgsql as $$
		begin
		    execute format('declare %I cursor with hold for select public.note(''cursor'')', tg_argv[0]);
		    return null;
		end $$;`+row("o", 2))
	require.NoError(t, err)
	_, err = conn.Exec(ctx, stepSQL)
	require.ErrorContains(t, err, "WITH HOLD")
}

// In each case, the superuser owns the relay's source, which leads to the application's table or code in another way.
func TestSuperusersSourceThatLeadsToTheApplication(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t) // the test changes the sessions
	b := broker{Broker: commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)}), t: t, pool: pool}
	role := "shop_" + strings.ToLower(rand.Text())
	exec(t, pool, "create role "+role)
	defer exec(t, pool, fmt.Sprintf("drop owned by %s cascade; drop role %[1]s", role))
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	run := func(name, statements string) {
		exec(t, pool, "set local search_path = public;"+strings.NewReplacer("$role", role, "$source", name, "$table", name+"_rows").Replace(statements))
	}
	run("", `grant all on schema public to $role; set local role $role;
		create table runs (who name default current_user);
		create function note() returns boolean language sql as 'insert into public.runs default values returning true';
		create function audit() returns trigger language plpgsql as 'begin perform public.note(); return null; end'`)
	const (
		table = `create table $table ("offset" bigint primary key, uuid text, payload json, metadata json, transaction_id xid8);
			insert into $table values (1, 'u', '1', '{}', '3'); alter table $table owner to $role;`
		trigger = `create trigger audit after delete on $table for each row execute function audit();`
		view    = `create view $source as table $table;`
	)
	for name, statements := range map[string]string{
		"over_table": trigger + view,
		"over_view":  `create view shown as select * from $table where note(); alter view shown owner to $role; create view $source as table shown;`,
		"parent":     trigger + `create table $source (like $table); alter table $table inherit $source;`,
		"partitions": trigger + `create table $source (like $table) partition by hash ("offset");
			alter table $source attach partition $table for values with (modulus 1, remainder 0);`,
		"cascade": trigger + `create table $source as table $table; alter table $source add unique ("offset");
			alter table $table add foreign key ("offset") references $source ("offset") on delete cascade;`,
		"condition": `create table $source as table $table;
			create function idle() returns trigger language plpgsql as 'begin return null; end';
			create trigger audit after delete on $source for each row when (note()) execute function idle();`,
	} {
		run(name, "truncate runs;"+table+statements+"grant all on $source to $role")
		b.relay(commands.RelaySpec{Name: name, Schema: "public", Table: name, Channel: "q", Remove: true})
		require.Equal(t, 1, b.step(name), name)
		require.Equal(t, []string{role}, texts(t, pool, `select distinct who::text from public.runs`), name)
	}

	// A relay that runs none of the application's code needs no grant.
	run("plain", table+view+`create trigger audit after insert on $table execute function audit()`)
	b.relay(commands.RelaySpec{Name: "plain", Schema: "public", Table: "plain", Channel: "q", Remove: true})
	require.Equal(t, 1, b.step("plain"))
	run("plain", `insert into $table values (2, 'v', '2', '{}', '3'); drop trigger audit on $table;`+trigger)
	_, err := pool.Exec(ctx, `select leat_core.relay_step('plain', 10)`)
	require.ErrorContains(t, err, "grant select, update, delete on public.plain to "+role)
}
