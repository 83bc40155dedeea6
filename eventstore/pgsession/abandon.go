package pgsession

import (
	"context"
	"errors"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"
)

// When a request's context ends, pgx sends a cancel request. If the commit is waiting for a synchronous standby, that ends the
// wait, and other sessions see a transaction that a failover can lose. So on a server with such standbys, Leat abandons the
// connection instead: it only closes it. PostgreSQL notices that and aborts a running statement, but lets a commit wait on.

const (
	abandonKey              = "leat.abandon" // in the CustomData of a connection that is abandoned instead of cancelled
	connectionCheckInterval = "250ms"
)

var errAbandoned = errors.New("the connection is closed instead of cancelled")

// waitingCommitsSQL counts the commits of this login that wait for a standby. While none has taken a second, the standby is
// presumably there, and the result is 0. The first statement fails if the server cannot notice a closed connection, as on Windows.
const waitingCommitsSQL = `-- pgsession.waitingCommits
set local client_connection_check_interval = '` + connectionCheckInterval + `'; set local role none; ` + setReadCommittedSQL + `;
select case when min(a.query_start) < clock_timestamp() - interval '1 s' then count(*) else 0 end
from pg_catalog.pg_stat_get_activity(null) a
where a.wait_event = 'SyncRep' and pg_get_userbyid(a.usesysid) = session_user`

// prepareToAbandon adds the settings for a new connection to a primary with synchronous standbys.
//
// An abandoned commit keeps its session until a standby is back, while the pool opens another. So that they do not use up the
// server's connections, new sessions are read-only once half a pool of them waits.
func (c *Config) prepareToAbandon(ctx context.Context, conn *pgconn.PgConn, pins settings, pooled bool) error {
	results, err := conn.Exec(ctx, waitingCommitsSQL).ReadAll()
	if _, refused := errors.AsType[*pgconn.PgError](err); refused && !conn.IsClosed() {
		return nil
	} else if err != nil {
		return err
	}
	waiting, err := strconv.Atoi(string(results[len(results)-1].Rows[0][0]))
	if err != nil {
		return err
	}
	conn.CustomData()[abandonKey] = true
	pins["client_connection_check_interval"] = connectionCheckInterval
	if waiting == 0 {
		c.abandoned.Store(0)
	}
	if min(waiting, int(c.abandoned.Load())) < int(c.Pool.MaxConns+1)/2 {
		c.stalled.Store(false)
		return nil
	}
	pins["leat.stalled"] = "on"
	pins["default_transaction_read_only"] = "on"
	if pooled { // the settings arrive when the transaction has already begun
		pins["transaction_read_only"] = "on"
	}
	if !c.stalled.Swap(true) {
		c.Logger.Error("writes are refused until a synchronous standby is back", "waitingCommits", waiting)
	}
	return nil
}
