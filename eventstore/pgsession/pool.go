package pgsession

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	defaultPoolSize = 16
	minPoolSize     = 2

	// BesidePool is how many connections a broker has besides its pool: for LISTEN, and for the write-ahead log.
	BesidePool = 2
)

// Open connects to a database, and returns a pool that fits the server's connection limits.
func Open(ctx context.Context, url string) (*pgxpool.Pool, error) {
	c, err := Parse(url)
	if err != nil {
		return nil, err
	}
	if _, err := c.Fit(ctx); err != nil {
		return nil, err
	}
	return pgxpool.NewWithConfig(ctx, c.Pool)
}

// Limit is the connection limit that leaves the least room.
type Limit struct {
	Name string // the limit's name, for error messages
	Free int32  // connections still available under this limit
}

const usedConnectionsSQL = `-- pgsession.usedConnections
select count(*), count(*) filter (where a.usename = session_user), count(*) filter (where a.datname = current_database())
from pg_catalog.pg_stat_activity a
where a.usesysid is not null and a.datid is not null and a.pid <> pg_backend_pid()`

const connectionLimitSQL = `-- pgsession.connectionLimit
select l.name, (l.most - l.used)::integer
from pg_catalog.pg_roles r
join pg_catalog.pg_database d on d.datname = current_database()
cross join (select $1::integer, $2::integer, $3::integer) used (server, role, database)
cross join lateral (values
    ('max_connections', used.server, current_setting('max_connections')::integer
        - current_setting('superuser_reserved_connections')::integer
        - coalesce(current_setting('reserved_connections', true)::integer, 0)),
    ('the connection limit of role ' || r.rolname, used.role, case when not r.rolsuper then r.rolconnlimit end),
    ('the connection limit of database ' || d.datname, used.database, case when not r.rolsuper then d.datconnlimit end)
) l (name, used, most)
where r.rolname = session_user
  and l.most >= 0
order by 2
limit 1`

// Fit connects once, and shrinks the pool so that requests wait for a connection instead of being refused one. Unless
// the URL has pool_max_conns, it leaves half of the free connections to other brokers and programs. It returns the limit
// that is too low for the configured pool, or nil. A pooler queues its clients itself, so no limit applies there.
func (c *Config) Fit(ctx context.Context) (*Limit, error) {
	conn, err := c.Connect(ctx, c.Pool.ConnConfig.RuntimeParams["application_name"])
	if err != nil {
		return nil, fmt.Errorf("connect to database: %w", err)
	}
	defer conn.Close(ctx)
	if own, err := c.KeepsSession(ctx, conn); err != nil || !own {
		return nil, err
	}
	var server, role, database int32 // connections in use; unknown if access to pg_stat_activity is revoked
	if err := conn.QueryRow(ctx, usedConnectionsSQL).Scan(&server, &role, &database); err != nil && !isPermissionDenied(err) {
		return nil, fmt.Errorf("count connections: %w", err)
	}
	var limit Limit
	if err := conn.QueryRow(ctx, connectionLimitSQL, server, role, database).Scan(&limit.Name, &limit.Free); err != nil {
		return nil, fmt.Errorf("read connection limits: %w", err)
	}
	room := limit.Free - BesidePool
	if !c.hasPoolSize {
		room /= 2
	}
	if room >= c.Pool.MaxConns {
		return nil, nil
	}
	c.Pool.MaxConns = max(room, minPoolSize)
	c.Pool.MinConns = min(c.Pool.MinConns, c.Pool.MaxConns)
	c.Pool.MinIdleConns = min(c.Pool.MinIdleConns, c.Pool.MaxConns)
	return &limit, nil
}

func isPermissionDenied(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "42501" // insufficient privilege
}
