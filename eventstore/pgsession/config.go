package pgsession

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
)

// SessionNumber is in the application_name of this release's sessions. Each release raises it, so that leat_core.fence can
// refuse writes from outdated brokers.
const SessionNumber = 18

var defaultApplicationName = "leat/" + strconv.Itoa(SessionNumber)

var numberedNamePattern = regexp.MustCompile(`^leat(?:/|$)([0-9]{0,9})$`)

// isOutdatedName reports whether leat_core.refuse_outdated_broker takes an application_name for that of an earlier release.
func isOutdatedName(name string) bool {
	match := numberedNamePattern.FindStringSubmatch(name)
	if match == nil {
		return false
	}
	number, _ := strconv.Atoi(match[1]) // 0 without one
	return number < SessionNumber
}

// Config describes connections to one database. Change it only before the first connection.
type Config struct {
	// Pool is the configuration for pgx. Its BeforeConnect and ConnConfig.AfterConnect hooks enforce Leat's session
	// settings.
	Pool *pgxpool.Config
	// Logger is told about rotated credentials, ignored environment variables and refused writes. By default, nothing is logged.
	Logger *slog.Logger

	source             string // the connection string as it was given, which each new connection parses again
	initialCredentials *credentials
	currentCredentials atomic.Pointer[credentials]
	lastReloadError    atomic.Value // its text, so that it is logged once

	enforcedSettings    settings
	serverTCP           settings                         // what the URL chooses for the server's end of a connection
	hasPoolSize         bool                             // the URL has pool_max_conns
	balancesHosts       bool                             // the URL has load_balance_hosts=random
	usesNamedStatements bool                             // the URL asks for named prepared statements, even through a pooler
	poolerPreamble      atomic.Pointer[settingsPreamble] // nil until a pooler is detected

	probeTiming probeTiming
	probeMu     sync.Mutex

	abandoned atomic.Int32 // connections abandoned since the synchronous standby last responded; see abandon.go
	stalled   atomic.Bool  // the latest session was made read-only, which is logged once

	needsPrimary    bool     // connections must go to a primary
	primaryTrackers sync.Map // tracks the current primary for each list of hosts; see primaryTrackerFor
}

// Parse reads a URL or a keyword/value string, which may have the parameters of libpq, pgx and its pool. file:PATH
// names a file that contains one. Of several hosts, it chooses the writable one.
func Parse(url string) (*Config, error) {
	c, err := ParseStandby(url)
	if err == nil {
		c.needsPrimary = true
		chooseWritable(&c.Pool.ConnConfig.Config)
	}
	return c, err
}

// ParseStandby parses a connection string. Unlike Parse, it does not require a writable server.
func ParseStandby(url string) (*Config, error) {
	c, err := parse(url)
	if err != nil {
		return nil, fmt.Errorf("parse database URL: %w", redact(err))
	}
	pool := c.Pool
	conn := &c.Pool.ConnConfig.Config
	pool.MaxConns = max(pool.MaxConns, minPoolSize)
	if !c.hasPoolSize {
		pool.MaxConns = max(pool.MaxConns, defaultPoolSize)
	}
	// Connections that were opened together must not expire together: each new session has to plan the functions again.
	pool.MaxConnLifetimeJitter = cmp.Or(pool.MaxConnLifetimeJitter, pool.MaxConnLifetime)
	// An idle connection that has gone silent must not block a caller without a deadline.
	pool.PingTimeout = cmp.Or(pool.PingTimeout, defaultConnectTimeout)
	pool.BeforeConnect = func(ctx context.Context, config *pgx.ConnConfig) error {
		c.configureConnection(ctx, config)
		return nil
	}
	surviveFailover(conn)
	c.enforcedSettings = extractSessionSettings(conn.RuntimeParams)
	if err := c.applyLibpqParameters(conn); err != nil {
		return nil, fmt.Errorf("parse database URL: %w", err)
	}
	if name := conn.RuntimeParams["application_name"]; name == "" || isOutdatedName(name) {
		conn.RuntimeParams["application_name"] = defaultApplicationName
	}
	conn.AfterConnect = c.enforceSettingsHook(sessionAutoDetect)
	return c, nil
}

// sessionLifetime limits a connection's age, because a PostgreSQL session's caches grow with every plan and partition
// that it uses.
const sessionLifetime = 5 * time.Minute

func parse(source string) (*Config, error) {
	url, initial, err := readCredentials(source)
	if err != nil {
		return nil, err
	}
	raw := initial.parsed // unlike the pool's configuration, this still has the pgx and pool parameters of the URL
	c := &Config{
		Logger: slog.New(slog.DiscardHandler), source: source, initialCredentials: initial,

		hasPoolSize:         raw.RuntimeParams["pool_max_conns"] != "",
		usesNamedStatements: raw.RuntimeParams["default_query_exec_mode"] == "cache_statement",

		probeTiming: defaultProbeTiming,
	}
	c.currentCredentials.Store(initial)
	c.Pool, err = pgxpool.ParseConfig(url)
	if err == nil && raw.RuntimeParams["pool_max_conn_lifetime"] == "" {
		c.Pool.MaxConnLifetime = sessionLifetime
	}
	return c, err
}

// Set adds or changes a PostgreSQL setting that is enforced on every connection. name is a lower-case constant.
func (c *Config) Set(name, value string) { c.enforcedSettings[name] = value }

// Connect opens a single connection with an application_name.
func (c *Config) Connect(ctx context.Context, application string) (*pgx.Conn, error) {
	return c.connect(ctx, application, c.Pool.ConnConfig.ConnectTimeout)
}

// connect is Connect with a timeout for each host.
func (c *Config) connect(ctx context.Context, application string, timeout time.Duration) (*pgx.Conn, error) {
	for {
		config := c.Pool.ConnConfig.Copy()
		config.RuntimeParams["application_name"] = application
		config.ConnectTimeout = timeout
		c.configureConnection(ctx, config)
		if conn, err := pgx.ConnectConfig(ctx, config); !errors.Is(err, errPoolerDetected) {
			return conn, err
		}
	}
}

// Replication returns the configuration of a logical replication connection with an application_name. It has
// the current credentials, so call Replication for each connection.
func (c *Config) Replication(application string) *pgconn.Config {
	config := c.Pool.ConnConfig.Config.Copy()
	c.rotateCredentials(context.Background(), config)
	config.RuntimeParams["application_name"] = application
	config.RuntimeParams["replication"] = "database"
	config.AfterConnect = c.enforceSettingsHook(sessionDedicated)
	return config
}

// sessionMode says whether a connection has a server session to itself, or shares sessions through a pooler.
type sessionMode int

const (
	sessionAutoDetect sessionMode = iota // the connection has its own server session, unless a pooler is detected
	sessionDedicated                     // the connection has its own server session, even through a proxy
	sessionShared                        // a pooler lends the connection a server session for each transaction
)

var errPoolerDetected = errors.New("found a connection pooler; the next connection adapts to it")

func (c *Config) enforceSettingsHook(way sessionMode) pgconn.AfterConnectFunc {
	return func(ctx context.Context, conn *pgconn.PgConn) error {
		// Set a timeout, because the pool connects without a deadline. It is generous, because a busy pooler may queue
		// the first query.
		ctx, cancel := context.WithTimeout(ctx, max(c.Pool.ConnConfig.ConnectTimeout, IdleTimeout))
		defer cancel()
		pins, pooled, hasStandby, err := c.enforcedSettings.adaptToServer(ctx, conn)
		if err == nil && hasStandby && way != sessionDedicated {
			err = c.prepareToAbandon(ctx, conn, pins, pooled || way == sessionShared)
		}
		switch {
		case err != nil:
			return err
		case way == sessionDedicated, way == sessionAutoDetect && !pooled:
			sql := "set statement_timeout = 0; " + pins.join("set %s = %s; ", "")
			if !pooled {
				sql += c.serverTCPStatements(way)
			}
			return conn.Exec(ctx, sql).Close()
		}
		if err := c.setPreamble(pins); err != nil || way == sessionShared {
			return err
		}
		return errPoolerDetected
	}
}

// configureConnection gives a new connection the current credentials, configures it for the pooler, if there is one, and
// enables the detection of silently dropped connections.
func (c *Config) configureConnection(ctx context.Context, config *pgx.ConnConfig) {
	c.rotateCredentials(ctx, &config.Config)
	pooled := c.poolerPreamble.Load() != nil
	// Avoid pgx's exec mode, whose batches bypass Leat's connection wrapper, and avoid named prepared statements behind
	// a pooler. The mode cache_describe has neither problem.
	if pooled && !c.usesNamedStatements || config.DefaultQueryExecMode == pgx.QueryExecModeExec {
		config.DefaultQueryExecMode = pgx.QueryExecModeCacheDescribe
	}
	if pooled {
		config.AfterConnect = c.enforceSettingsHook(sessionShared)
		config.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
			wire := newPreambleInjector(r, w, &c.poolerPreamble)
			return pgproto3.NewFrontend(wire, wire)
		}
	}
	c.detectLostRequests(&config.Config, pooled)
}
