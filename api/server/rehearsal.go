package server

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/commands"
	"leat/queries"
)

// rehearseStart tries the steps of a start that depend on the new schema, in the transaction of the upgrade. While that
// has not committed, a refusal leaves the database to the running brokers.
func rehearseStart(ctx context.Context, config Config, pool *pgxpool.Pool, tx pgx.Tx) error {
	err := rehearseFirstAdmin(ctx, config, tx)
	if err == nil {
		err = rehearseConfiguration(ctx, config, pool, tx)
	}
	if err != nil {
		return fmt.Errorf("the upgrade is rolled back, because this broker could not serve: %w", err)
	}
	return nil
}

const anyUserSQL = `-- server.anyUser
select exists (select from leat.users)`

func rehearseFirstAdmin(ctx context.Context, config Config, tx pgx.Tx) error {
	if !config.isClosed() {
		return nil
	}
	var users bool
	if err := tx.QueryRow(ctx, anyUserSQL).Scan(&users); err != nil || users {
		return err
	}
	draft, err := draftTokenFile(config.TokenFile)
	if err != nil {
		return fmt.Errorf("make the first administrator: %w", err)
	}
	return errors.Join(draft.Close(), os.Remove(draft.Name()))
}

func rehearseConfiguration(ctx context.Context, config Config, pool *pgxpool.Pool, tx pgx.Tx) error {
	if config.file == nil {
		return nil
	}
	_, _, err := commands.New(commands.Config{Pool: pool, Logger: config.Logger}).ConfigureTx(ctx, tx, commands.ConfigureRequest{
		Reader: queries.New(pool), Actor: configuringActor(), File: config.file, Apply: true, Once: true, Users: true,
	})
	if err == nil || temporary(err) { // the start waits until a temporary error has passed
		return nil
	}
	return fmt.Errorf("apply the configuration %s: %w", config.Configuration, all(err))
}
