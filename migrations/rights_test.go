package migrations_test

import (
	"context"
	"net/url"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations"
	"leat/migrations/dbtest"
)

// connect connects to a database as a role.
func connect(t *testing.T, server, role, database string) *pgxpool.Pool {
	t.Helper()
	address, err := url.Parse(server)
	require.NoError(t, err)
	address.User, address.Path = url.User(role), "/"+database
	pool, err := pgxpool.New(t.Context(), address.String())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool
}

// mayPublish tells whether leat_publisher, and whether everybody, may call leat.publish.
const mayPublish = `select has_function_privilege('leat_publisher', 'leat.publish()', 'execute') || ' '
	|| exists (select from pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
		where p.oid = 'leat.publish()'::regprocedure and a.grantee = 0)`

// If the database owner may not create roles, Run reports the missing ones. Run grants their privileges once an
// administrator has created them, and again after a restore without privileges.
func TestRightsAfterRestore_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, nil).URL() // a private server, because roles are server-wide
	admin, err := pgxpool.New(t.Context(), server)
	require.NoError(t, err)
	defer admin.Close()
	roles := strings.Join(migrations.Roles, ", ")
	do(t, admin, "drop owned by "+roles)
	do(t, admin, "drop role "+roles)
	do(t, admin, "create role plain login")
	do(t, admin, "create database shop owner plain")
	owner := connect(t, server, "plain", "shop")
	functions := sqlFiles("f.sql", "create function leat.publish() returns int language sql as 'select 1'")

	for range 2 {
		res, err := run(t, owner, numbered, functions)
		require.NoError(t, err)
		require.Equal(t, migrations.Roles, res.Missing)
	}
	do(t, admin, "create role "+strings.Join(migrations.Roles, "; create role "))
	res, err := run(t, owner, numbered, functions)
	require.NoError(t, err)
	require.Empty(t, res.Missing)
	require.Equal(t, "true false", text(t, owner, mayPublish))

	do(t, owner, `revoke all on schema leat from `+roles+`; revoke all on all routines in schema leat from `+roles+`;
		grant execute on all routines in schema leat to public`)
	_, err = run(t, owner, numbered, functions)
	require.NoError(t, err)
	require.Equal(t, "true false", text(t, owner, mayPublish))
}

// A role that does not own the schema can use it if its version is right. Functions of
// another binary are no reason to stop, because brokers of both can run together.
func TestRunWithoutOwnership(t *testing.T) {
	t.Parallel()
	admin := dbtest.NewEmpty(t)
	functions := sqlFiles("f.sql", "create function leat.publish() returns int language sql as 'select 1'")
	_, err := run(t, admin, numbered, functions)
	require.NoError(t, err)
	require.NoError(t, migrations.SetRolePrefix(t.Context(), admin, migrations.DefaultRolePrefix))
	role := admin.Config().ConnConfig.Database + "_server"
	do(t, admin, "create role "+role+" login in role leat_broker")
	t.Cleanup(func() {
		_, err := admin.Exec(context.Background(), "drop role "+role)
		require.NoError(t, err)
	})
	server := connect(t, dbtest.URL(admin), role, admin.Config().ConnConfig.Database)

	res, err := run(t, server, numbered, functions)
	require.NoError(t, err)
	require.Empty(t, res.Owner)
	res, err = run(t, server, numbered, sqlFiles("f.sql", "-- changed"))
	require.NoError(t, err)
	require.Equal(t, text(t, admin, "select current_user::text"), res.Owner)
	require.Equal(t, "1", text(t, server, "select leat.publish()::text"))

	newer := withMigration("00003_new.sql")
	_, err = run(t, server, newer, functions)
	var refused *migrations.OwnerError
	require.ErrorAs(t, err, &refused)
	require.Equal(t, migrations.OwnerError{Owner: res.Owner, Database: 2, Binary: 3}, *refused)
	require.ErrorContains(t, err, "run leat migrate")
}

func TestEachDatabaseHasItsOwnRoles_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"}).URL()
	first := connect(t, server, "leat", "leat")
	migrate := func(pool *pgxpool.Pool, version string) string {
		_, err := run(t, pool, numbered, sqlFiles("f.sql", "create function leat.publish() returns int language sql as 'select "+version+"'"))
		require.NoError(t, err)
		return text(t, pool, `select string_agg(rolname, ' ' order by rolname) from pg_roles
			where not rolsuper and has_function_privilege(oid, 'leat.publish()', 'execute')`)
	}
	do(t, first, `create database "Pay-roll"`)
	do(t, first, `create database pay_roll`)
	do(t, first, `create role shop in role leat_publisher; create role leat_app_broker`)
	second, third := connect(t, server, "leat", "Pay-roll"), connect(t, server, "leat", "pay_roll")
	require.Equal(t, "leat_pay_roll_broker leat_pay_roll_publisher", migrate(second, "1"))
	require.Regexp(t, `^leat_pay_roll_\d+_broker leat_pay_roll_\d+_publisher$`, migrate(third, "1"))
	do(t, second, `grant usage on schema leat to leat_app_broker`)
	require.Equal(t, "leat_pay_roll_broker leat_pay_roll_publisher", migrate(second, "2"), "a similar name gets nothing")

	// Earlier releases shared the roles. An upgrade keeps those grants until an administrator separates them.
	require.NoError(t, migrations.SetRolePrefix(t.Context(), second, "leat"))
	require.Equal(t, "leat_broker leat_publisher shop", migrate(second, "3"))
	prefix, shared, err := migrations.RolePrefix(t.Context(), first)
	require.NoError(t, err)
	require.Equal(t, "leat", prefix)
	require.Equal(t, []string{"Pay-roll"}, shared)
	require.NoError(t, migrations.SetRolePrefix(t.Context(), second, "leat_hr"))
	require.Equal(t, "leat_hr_broker leat_hr_publisher", migrate(second, "4"))
	require.ErrorContains(t, migrations.SetRolePrefix(t.Context(), second, "leat; --"), "must be leat")
}
