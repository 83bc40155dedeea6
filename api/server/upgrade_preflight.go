package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/commands"
	"leat/eventstore/pgsession"
	"leat/queries"
)

// dryRunStartup does a trial run of the startup steps that depend on the new schema, inside the upgrade's transaction.
// If one fails, the upgrade rolls back, and the running brokers can keep using the database. mismatch is the error, if
// any, from checking that --database-url and --direct-url reach the same database.
func dryRunStartup(ctx context.Context, config Config, pool *pgxpool.Pool, tx pgx.Tx, mismatch error) error {
	err := cmp.Or(mismatch, dryRunFirstAdmin(ctx, config, tx))
	if err == nil {
		err = dryRunConfiguration(ctx, config, pool, tx)
	}
	if err != nil {
		return fmt.Errorf("the upgrade is rolled back, because this broker could not serve: %w", err)
	}
	return nil
}

const databaseIdentitySQL = `-- server.databaseIdentity
select current_database() || ' ' || extract(epoch from pg_postmaster_start_time()),
       coalesce(has_schema_privilege(to_regnamespace('leat')::oid, 'usage'), false)`

// checkSameDatabase checks that --database-url gives access to the same database that is upgraded through --direct-url. It
// must run before the upgrade locks the tables, because blocked brokers may then occupy all sessions of a connection
// pooler.
func checkSameDatabase(ctx context.Context, config Config, direct *pgxpool.Pool) error {
	if config.DatabaseURL == config.DirectURL {
		return nil
	}
	pool, err := pgsession.Open(ctx, config.DatabaseURL)
	if err != nil {
		return err
	}
	defer pool.Close()
	var (
		upgraded, served string
		allowed          bool
	)
	switch err := errors.Join(direct.QueryRow(ctx, databaseIdentitySQL).Scan(&upgraded, nil), pool.QueryRow(ctx, databaseIdentitySQL).Scan(&served, &allowed)); {
	case err != nil:
		return fmt.Errorf("compare --database-url with --direct-url: %w", err)
	case served != upgraded:
		return errors.New("--database-url and --direct-url lead to different databases or servers")
	case !allowed:
		return errors.New("the role of --database-url may not use schema leat: grant it leat_broker")
	}
	return nil
}

const anyUserSQL = `-- server.anyUser
select exists (select from leat.users), a.had_users from leat.access a`

func dryRunFirstAdmin(ctx context.Context, config Config, tx pgx.Tx) error {
	var users, hadUsers bool
	if err := tx.QueryRow(ctx, anyUserSQL).Scan(&users, &hadUsers); err != nil || users {
		return err
	}
	if !hadUsers && !config.requiresAuth() {
		return nil
	}
	draft, err := draftTokenFile(config.TokenFile, "")
	if err != nil {
		return fmt.Errorf("make the first administrator: %w", err)
	}
	return os.Remove(draft)
}

func dryRunConfiguration(ctx context.Context, config Config, pool *pgxpool.Pool, tx pgx.Tx) error {
	if config.parsedConfigFile == nil {
		return nil
	}
	_, _, err := commands.New(commands.Config{Pool: pool, Logger: config.Logger}).ConfigureTx(ctx, tx, commands.ConfigureRequest{
		Reader: queries.New(pool), Actor: configuringActor(), File: config.parsedConfigFile, Apply: true, Once: true, Users: true,
	})
	if err == nil || isTemporary(err) { // the real startup retries temporary errors
		return nil
	}
	return fmt.Errorf("apply the configuration %s: %w", config.Configuration, withProblemList(err))
}
