package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/eventstore/priority"
	"leat/migrations"
	"leat/projections"
	"leat/replication"
)

// Functions returns the SQL functions of all folders, for migrations.Run.
func Functions() []fs.FS {
	return []fs.FS{eventstore.SQL, projections.SQL, commands.SQL, replication.SQL}
}

// RequireSchema returns an error unless the database has this release's schema. It is for commands that work without a broker, and
// therefore do not migrate.
func RequireSchema(ctx context.Context, pool *pgxpool.Pool) error {
	switch schema, err := migrations.Inspect(ctx, pool, Functions()...); {
	case err != nil:
		return err
	case schema.From == 0:
		return errors.New("no broker has used this database")
	case schema.From != schema.To:
		return errors.New("the database belongs to an earlier release: use that release's leat, or upgrade the database first")
	}
	return nil
}

// checkDatabases validates, up front, the database settings that are not used until after the schema upgrade.
func (c *Config) checkDatabases() error {
	if c.Decoder != replication.PgOutput && c.Decoder != replication.Wal2JSON {
		return fmt.Errorf("the decoder must be %s or %s, not %q", replication.PgOutput, replication.Wal2JSON, c.Decoder)
	}
	if c.ReplicaURL == "" {
		return nil
	}
	if _, err := pgsession.ParseStandby(c.ReplicaURL); err != nil {
		return fmt.Errorf("prepare the replica: %w", err)
	}
	return nil
}

// openReplica prepares the connections to the replica. The broker starts even if the replica is unreachable.
func openReplica(ctx context.Context, primary *pgxpool.Pool, config Config) (*eventstore.Replica, error) {
	standby, err := pgsession.ParseStandby(config.ReplicaURL)
	if err != nil {
		return nil, fmt.Errorf("prepare the replica: %w", err)
	}
	standby.Logger = config.Logger
	return eventstore.NewReplica(ctx, primary, standby.Pool, config.Logger)
}

// poolConfig connects once, and returns the configuration of the broker's pool.
func poolConfig(ctx context.Context, config Config, gate *restoreGate) (*pgxpool.Config, error) {
	database, err := pgsession.Parse(config.DatabaseURL)
	if err != nil {
		return nil, err
	}
	database.Logger = config.Logger
	limit, err := database.Fit(ctx)
	if err != nil {
		return nil, err
	}
	if size := database.Pool.MaxConns; limit != nil {
		if limit.Free <= size { // LISTEN needs one connection beyond the pool; the one for reading the WAL is optional
			return nil, fmt.Errorf("a broker needs at least %d connections, and %s leaves %d: raise the limit, or use a pooler", size+1, limit.Name, limit.Free)
		}
		config.Logger.Warn("the connection pool is reduced to fit a limit; pool_max_conns in the URL chooses its size", "size", size, "limit", limit.Name, "free", limit.Free)
		database.Pool.MinConns = size // keep the connections open, so that brokers starting later see them as taken
	}
	database.Pool.AfterConnect = gate.check
	database.Pool.ConnConfig.Tracer = &poolMonitor{turns: priority.NewTurns(int(database.Pool.MaxConns))}
	return database.Pool, nil
}

// upgradeSchema brings the schema to the version of this binary, unless the broker could not serve afterwards. It reports
// whether it has shut out the brokers of an earlier release.
func upgradeSchema(ctx context.Context, config Config) (alone bool, err error) {
	logger := config.Logger
	pool, err := pgsession.Open(ctx, config.DirectURL)
	if err != nil {
		return false, err
	}
	defer pool.Close()
	if err := archive.CheckFinished(ctx, pool); err != nil {
		return false, err
	}
	mismatch := checkSameDatabase(ctx, config, pool)
	result, err := migrateWithCheck(ctx, pool, logger, func(ctx context.Context, tx pgx.Tx) error { return dryRunStartup(ctx, config, pool, tx, mismatch) })
	if err != nil {
		return false, err
	}
	if len(result.Applied) > 0 || result.Functions {
		logger.Info("schema brought up to date", "from", result.From, "to", result.To)
	}
	if result.Owner != "" {
		logger.Warn("the SQL functions in the database are those of another leat: run leat migrate as their owner", "owner", result.Owner)
	}
	return result.From > 0 && result.From < result.To, nil
}

// Migrate brings the schema to the version of this binary.
func Migrate(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger) (result migrations.Result, err error) {
	return migrateWithCheck(ctx, pool, logger, nil)
}

// migrateWithCheck brings the schema to the version of this binary. When it upgrades an existing database, it runs the
// optional check function against the new schema, and rolls the upgrade back if that fails.
func migrateWithCheck(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger, check func(context.Context, pgx.Tx) error) (result migrations.Result, err error) {
	err = retryWhileInUse(ctx, pool, logger, func() (err error) {
		result, err = migrations.Upgrade(ctx, pool, logger, check, Functions()...)
		return err
	})
	if err != nil {
		return result, fmt.Errorf("migrate database: %w", err)
	}
	if err := migrations.ShareWithApplications(ctx, pool); err != nil {
		return result, fmt.Errorf("set up the login for applications: %w", err)
	}
	if prefix, _, err := migrations.RolePrefix(ctx, pool); err == nil && result.From == 0 && prefix != migrations.DefaultRolePrefix {
		logger.Info("another database uses the roles leat_*, so this one has its own", "roles", prefix+"_*")
	}
	if len(result.Missing) > 0 {
		logger.Warn("some roles for the rights of others are missing, and this one may not create roles: "+
			"let an administrator run the statements, and then run leat migrate",
			"sql", result.CreateRoles())
	}
	return result, nil
}

// retryWhileInUse tries to migrate until no transaction uses the tables. It logs the
// transaction that it waits for. Other transactions continue between two tries.
func retryWhileInUse(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger, migrate func() error) error {
	busy := func(err error) bool {
		return errors.Is(eventstore.FromPg(err), &domain.Error{Code: domain.Busy})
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

// redactDatabaseURL returns a database URL for display, with only the user, hosts, database and TLS settings, because other
// parameters may be secret. Given the password, psql can connect to it.
func redactDatabaseURL(database string) string {
	parsed, err := pgsession.Parse(database)
	if err != nil {
		return "" // not expected: the broker could not have connected with an invalid URL
	}
	config := parsed.Pool.ConnConfig
	address := url.URL{Scheme: "postgres", User: url.User(config.User), Path: "/" + config.Database}
	port := strconv.Itoa(int(config.Port))
	if strings.HasPrefix(config.Host, "/") { // the folder of a Unix socket
		address.RawQuery = libpqQuery(map[string]string{"host": config.Host, "port": port})
		return address.String()
	}
	hosts := []string{net.JoinHostPort(config.Host, port)}
	for _, fallback := range config.Fallbacks {
		hosts = append(hosts, net.JoinHostPort(fallback.Host, strconv.Itoa(int(fallback.Port))))
	}
	address.Host = strings.Join(slices.Compact(hosts), ",")
	address.RawQuery = libpqQuery(parsed.TLSParameters())
	return address.String()
}

// libpqQuery encodes the query of a URL for libpq, which does not read + as a space.
func libpqQuery(parameters map[string]string) string {
	query := url.Values{}
	for name, value := range parameters {
		query.Set(name, value)
	}
	return strings.ReplaceAll(query.Encode(), "+", "%20")
}
