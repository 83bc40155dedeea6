package system

import (
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

// ownedByApplicationsSQL lists the objects of the login for applications in a database, apart from the schema public, and from the
// function through which a relay runs as that login.
const ownedByApplicationsSQL = `
select string_agg(coalesce(i.name, i.identity), ' ' order by coalesce(i.name, i.identity))
from pg_shdepend d
cross join pg_identify_object(d.classid, d.objid, 0) i
where d.refobjid = 'leat_application'::regrole and d.deptype = 'o' and i.identity <> 'public' and d.classid <> 'pg_default_acl'::regclass
  and not starts_with(i.identity, 'leat_core.run_as_role' || d.refobjid || '(')
  and d.dbid = (select oid from pg_database where datname = current_database())`

// asIn114SQL gives the login the rights that 1.14.0 has given it.
const asIn114SQL = `
reassign owned by leat_application to leat; alter schema public owner to pg_database_owner;
revoke create on database leat from leat_application;
revoke leat_publisher, leat_consumer, leat_operator, leat_auditor from leat_application;
grant leat to leat_application; alter role leat_application nocreatedb; alter role leat_application set role = leat`

const shopSQL = `
create schema shop;
create extension citext;
create extension pg_buffercache;
create type shop.size as enum ('s');
create type shop.pair as (a integer, b integer);
create type shop.span as range (subtype = numeric);
create domain shop.cents as bigint;
create sequence shop.numbers;
create table carts (id serial, number bigint generated always as identity, email citext) partition by range (id);
create table carts_1 partition of carts default;
create statistics shop.sizes on id, number from carts_1;
create view shop.waiting as select * from leat.queue_messages;
create materialized view shop.totals as select 7 as total;
create function shop.who() returns name language sql security definer return current_user;
create procedure shop.tidy() language sql as '';
create aggregate shop.tally(*) (sfunc = int8inc, stype = bigint, initcond = 0);
select lo_create(4711);
create publication changes for table carts;
create publication everything for table leat.vhosts;
create table leat.early (id serial);
create function leat.early_count() returns bigint language sql return (select count(*) from leat.early);
create function shop.audit() returns trigger language plpgsql as 'begin return null; end';
create trigger audit after insert on leat.vhosts execute function shop.audit();
create table watermill_orders ("offset" bigserial, uuid text, payload json, metadata json, transaction_id xid8);
alter default privileges in schema shop grant select on tables to pg_monitor;
alter default privileges revoke execute on functions from public;
alter default privileges revoke usage on types from public;
comment on table leat.users is null`

func TestLoginForApplications(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	broker := o.serve("leat serve")
	o.openShop()
	application := o.run("cat data/application.url")
	do := func(database, statements string) string {
		t.Helper()
		return clitest.InDatabase(t, application+"?dbname="+database, statements)
	}
	requireLimited := func(database string) {
		t.Helper()
		do(database, `create schema own; create extension pgcrypto schema own; create table own.notes (); create table notes ();
			select leat.publish('orders', '1'); select leat.ack('orders', array_agg(receipt)) from leat.poll('orders');
			select leat.cancel('orders', 'ann'); table leat.events; drop schema own cascade; drop table notes`)
		for _, statement := range []string{
			`set role leat`, `set role leat_broker`, `create role clerk`, `select pg_read_file('PG_VERSION')`, `create extension file_fdw`,
			`delete from leat.events`, `table leat.token_secrets`, `table leat.pseudonym_key`, `create table leat.mine ()`,
			`drop schema leat cascade`, `drop extension plpgsql cascade`, `alter database ` + database + ` set search_path = public`,
		} {
			refusal := o.fails(`psql "` + application + `?dbname=` + database + `" -c "` + statement + `"`)
			require.Regexp(t, "permission denied|must be owner", refusal, statement)
		}
	}
	require.Empty(t, o.sql(ownedByApplicationsSQL))
	requireLimited("leat")

	o.sql(asIn114SQL)
	do("leat", shopSQL)
	do("leat", `create database reports`)
	do("reports", `create table sales ()`)
	broker.Stop(syscall.SIGTERM)
	broker = o.serve("leat serve")
	owned := strings.Fields(`4711 carts carts_1 carts_id_seq carts_number_seq cents changes citext early early_id_seq leat.early_count() numbers pair shop
		shop.tally() shop.tidy() shop.who() size sizes span totals waiting watermill_orders watermill_orders_offset_seq`)
	require.ElementsMatch(t, owned, strings.Fields(o.sql(ownedByApplicationsSQL)))
	requireLimited("leat")
	require.Equal(t, "leat_application", do("leat", `insert into carts default values; table shop.waiting; select leat.early_count(); select shop.who()`))
	do("leat", `drop extension citext cascade`)
	require.Equal(t, "t", do("leat", `create table shop.later (); select has_table_privilege('pg_monitor', 'shop.later', 'select')`))
	require.Equal(t, "f", do("leat", `create function shop.secret() returns integer return 1; create domain shop.pin as integer;
		select has_function_privilege('pg_monitor', 'shop.secret()', 'execute') or has_type_privilege('pg_monitor', 'shop.pin', 'usage')`))
	do("reports", `alter table sales add id integer`)
	do("leat", `drop database reports with (force)`)
	do("leat", `create database reports`)

	// The broker finds the application's tables, but none of its functions, although this one fits its calls best.
	do("leat", `create function unnest(text[]) returns setof text language plpgsql as $$ begin raise 'not for the broker'; end $$`)
	o.sql(`create table private (); alter table watermill_orders set schema leat`)
	broker.Stop(syscall.SIGTERM)
	o.serve("leat serve")
	o.run("leat relay declare shop --topic orders --to orders")
	require.Equal(t, "leat.watermill_orders", o.sql(`select source from leat.relays`))
	require.NotContains(t, o.sql(ownedByApplicationsSQL), "private", "what an operator creates later stays the superuser's")

	// A restore drill
	o.run(recipe(t, "backup.md", "pg_dump -Fc") + recipe(t, "backup.md", "ADMIN=$DATABASE") + recipe(t, "backup.md", "pg_restore --exit-on-error"))
	o.serve(`leat serve --copy --database-url "` + o.run("leat status --field databaseUrl") + `&dbname=restored"`)
	require.Equal(t, "1", do("restored", `select count(*) from carts`))
	requireLimited("restored")
}
