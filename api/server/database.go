package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/commands"
	"leat/eventstore"
	"leat/migrations"
	"leat/projections"
	"leat/replication"
)

// Functions returns the SQL functions of all folders, for migrations.Run.
func Functions() []fs.FS {
	return []fs.FS{eventstore.SQL, projections.SQL, commands.SQL, replication.SQL}
}

// planning has the settings with which PostgreSQL plans Leat's statements. They are the
// same as for Leat's functions (see migrations), and do not depend on the server.
var planning = map[string]string{"jit": "off", "random_page_cost": "1.1"}

// poolConfig makes the configuration of a pool from a URL and Leat's defaults.
func poolConfig(url string) (*pgxpool.Config, error) {
	if err := checkDatabaseURL(url); err != nil {
		return nil, fmt.Errorf("parse database URL: %w", err)
	}
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, fmt.Errorf("parse database URL: %w", withoutURL(err))
	}
	config.MaxConns = max(config.MaxConns, 16)
	// Under load, many connections are opened at the same time. Without jitter, all of them
	// would end at the same time an hour later. New sessions have to plan the functions
	// again, which takes some tenths of a second.
	if config.MaxConnLifetimeJitter == 0 {
		config.MaxConnLifetimeJitter = config.MaxConnLifetime
	}
	eventstore.Survive(&config.ConnConfig.Config)
	if config.ConnConfig.RuntimeParams["application_name"] == "" {
		config.ConnConfig.RuntimeParams["application_name"] = "leat"
	}
	for name, value := range planning {
		if config.ConnConfig.RuntimeParams[name] == "" {
			config.ConnConfig.RuntimeParams[name] = value
		}
	}
	return config, nil
}

// Connect makes a pool and waits until the server answers.
func Connect(ctx context.Context, url string) (*pgxpool.Pool, error) {
	config, err := poolConfig(url)
	if err != nil {
		return nil, err
	}
	eventstore.Writable(&config.ConnConfig.Config)
	pool, err := dial(ctx, config)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == "08P01" {
		// PgBouncer refuses a session with parameters that it does not know.
		maps.DeleteFunc(config.ConnConfig.RuntimeParams, func(name, _ string) bool { return planning[name] != "" })
		return dial(ctx, config)
	}
	return pool, err
}

func dial(ctx context.Context, config *pgxpool.Config) (*pgxpool.Pool, error) {
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return nil, fmt.Errorf("connect to database: %w", err)
	}
	if err := pool.Ping(ctx); err != nil {
		pool.Close()
		return nil, fmt.Errorf("connect to database: %w", err)
	}
	return pool, nil
}

// openReplica prepares the connections to the replica. It may be away: the broker starts without it.
func openReplica(ctx context.Context, primary *pgxpool.Pool, config Config) (*eventstore.Replica, error) {
	standby, err := poolConfig(config.ReplicaURL)
	if err != nil {
		return nil, fmt.Errorf("prepare the replica: %w", err)
	}
	return eventstore.NewReplica(ctx, primary, standby, config.Logger)
}

// open connects to the database, and brings its schema to the version of this binary.
func open(ctx context.Context, config Config) (*pgxpool.Pool, error) {
	logger := config.Logger
	pool, err := Connect(ctx, config.DirectURL)
	if err != nil {
		return nil, err
	}
	result, err := Migrate(ctx, pool, logger)
	if err != nil {
		pool.Close()
		return nil, err
	}
	if len(result.Applied) > 0 || result.Functions {
		logger.Info("schema brought up to date", "from", result.From, "to", result.To)
	}
	if result.Owner != "" {
		logger.Warn("the SQL functions in the database are those of another leat: run leat migrate as their owner", "owner", result.Owner)
	}
	return pool, nil
}

// Migrate brings the schema to the version of this binary.
func Migrate(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger) (result migrations.Result, err error) {
	err = untilUnused(ctx, pool, logger, func() (err error) {
		result, err = migrations.Upgrade(ctx, pool, logger, Functions()...)
		return err
	})
	if err != nil {
		return result, fmt.Errorf("migrate database: %w", err)
	}
	if len(result.Missing) > 0 {
		logger.Warn("some roles for the rights of others are missing, and this one may not create roles: "+
			"let an administrator run the statements, and then run leat migrate",
			"sql", result.CreateRoles())
	}
	return result, nil
}

// untilUnused tries to migrate until no transaction uses the tables. It logs the
// transaction that it waits for. Other transactions continue between two tries.
func untilUnused(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger, migrate func() error) error {
	busy := func(err error) bool {
		return errors.Is(eventstore.FromPg(err), &eventstore.Error{Code: eventstore.Busy})
	}
	told := ""
	for {
		err := migrate()
		if !busy(err) {
			return err
		}
		for busy(err) {
			err = eventstore.AwaitUnused(ctx, pool, time.Second)
			if busy(err) && err.Error() != told {
				told = err.Error()
				logger.Warn("the migration waits for a transaction that uses its tables", "error", err)
			}
		}
		if err != nil {
			return err
		}
	}
}
