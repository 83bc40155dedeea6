package pgsession

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// defaultConnectTimeout is the connect timeout per host, if the URL has no connect_timeout. The next host is tried after
	// it.
	defaultConnectTimeout = 5 * time.Second
	// deadHostTimeout is how long a host may be unresponsive before its connections are closed.
	deadHostTimeout = 10 * time.Second
)

// surviveFailover configures connections to handle a server failover. All of a broker's connections use it.
//
//   - A host that dies silently is detected within seconds rather than minutes.
//   - A session is closed if it can no longer write, or if a commit was not replicated as required.
func surviveFailover(config *pgconn.Config) {
	config.OnPgError = isReusable
	config.OnNotice = closeIfUnreplicated
	if config.ConnectTimeout == 0 {
		config.ConnectTimeout = defaultConnectTimeout
	}
	config.DialFunc = newDialer(config.ConnectTimeout, defaultKeepAlive, deadHostTimeout)
}

var defaultKeepAlive = net.KeepAliveConfig{Enable: true, Idle: deadHostTimeout / 2, Interval: deadHostTimeout / 4, Count: 3}

func newDialer(connectTimeout time.Duration, keep net.KeepAliveConfig, userTimeout time.Duration) pgconn.DialFunc {
	// With a negative KeepAlive, a configuration that is not enabled means no keep-alives, instead of Go's default ones.
	dialer := net.Dialer{Timeout: connectTimeout, KeepAlive: -1, KeepAliveConfig: keep, Control: tcpUserTimeout(userTimeout)}
	return dialer.DialContext
}

// chooseWritable chooses the writable one of several hosts, unless the URL has target_session_attrs.
func chooseWritable(config *pgconn.Config) {
	if len(endpoints(config)) > 1 && config.ValidateConnect == nil {
		config.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	}
}

// Recovering reports whether a server refused a statement because it is a standby, which cannot read unlogged tables.
// The error's Routine field distinguishes this from other errors with the same SQLSTATE.
func Recovering(pg *pgconn.PgError) bool {
	return pg.Code == "0A000" && pg.Routine == "get_relation_info"
}

// ReadOnly reports whether a statement failed because its session cannot write, or a connection failed because the hosts
// that accepted it are read-only.
func ReadOnly(err error) bool {
	if errors.Is(err, pgconn.ErrReadOnlyConnection) {
		return true
	}
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (pg.Code == "25006" || Recovering(pg))
}

// isReusable reports whether a session is still usable after an error. It is not after a fatal error, or if the server is
// read-only or in recovery. Otherwise the pool would keep its connections to the old primary after a failover.
func isReusable(_ *pgconn.PgConn, err *pgconn.PgError) bool {
	return err.SeverityUnlocalized != "FATAL" && !ReadOnly(err)
}

// closeIfUnreplicated closes a session if an operator has cancelled its wait for the synchronous standby. PostgreSQL
// only warns, and reports success. The caller then gets the error of a lost connection, which says that
// the outcome is not known.
func closeIfUnreplicated(conn *pgconn.PgConn, notice *pgconn.Notice) {
	if notice.Routine == "SyncRepWaitForLSN" {
		_ = conn.Close(context.Background()) // Close fails only if the connection is already lost
	}
}
