package pgsession

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// serverSession identifies the server's end of a connection, as far as that is known.
type serverSession struct {
	pid             *int64 // nil behind a pooler, where any session of the login may serve a request
	onStandby       bool   // the server is a standby, so a probe to the same address may reach a different one
	serverStartTime string // when the server started
	abandon         bool   // a request is ended by closing the connection, and never by a cancel request
}

const (
	serverStartExpr = `extract(epoch from pg_postmaster_start_time())::text`
	serverStartKey  = "leat.serverStart"
)

func serverSessionOf(conn *pgconn.PgConn, pooled bool) serverSession {
	s := serverSession{onStandby: conn.ParameterStatus("in_hot_standby") == "on"}
	s.serverStartTime, _ = conn.CustomData()[serverStartKey].(string)
	s.abandon, _ = conn.CustomData()[abandonKey].(bool)
	if !pooled {
		s.pid = new(int64(conn.PID()))
	}
	return s
}

// A probeResult is what a probe has found out about a request.
type probeResult int

const (
	probeInconclusive      probeResult = iota // the probe failed, or reached another server
	probeSessionActive                        // the server may still be working on the request
	probeSessionIdleOrGone                    // the session is gone, or is waiting for the client
)

// The probe reads only sessions of its own login, which works even if access to pg_stat_activity is revoked. Behind a
// pooler, the request's session is unknown, but it must be one that has been active for a while.
const sessionActivitySQL = `-- pgsession.sessionActivity
select case when $2 then ` + serverStartExpr + ` = $3 and $1::bigint is not null else not pg_is_in_recovery() end, exists (
    select from pg_catalog.pg_stat_get_activity(null) a
    where a.usesysid = (select r.oid from pg_catalog.pg_roles r where r.rolname = session_user)
      and a.wait_event_type is distinct from 'Client'
      and coalesce(a.pid = $1::bigint,
          a.pid <> pg_backend_pid() and a.backend_type = 'client backend'
          and a.datid = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())
          and least(a.xact_start, a.query_start) > clock_timestamp() - $4::interval is not true))`

// probe asks the server about a session, over a new connection. If that reaches a new primary, the connections to the old
// one end.
func (c *Config) probe(s serverSession) probeResult {
	// Each host has its own timeout, so that one which hangs does not use up the time of the others.
	conn, err := c.connect(context.Background(), "leat probe", min(cmp.Or(c.Pool.ConnConfig.ConnectTimeout, defaultConnectTimeout), defaultConnectTimeout))
	if err != nil {
		return probeInconclusive
	}
	ctx, cancel := context.WithTimeout(context.Background(), defaultConnectTimeout)
	defer cancel()
	defer conn.Close(ctx)
	var (
		batch              pgx.Batch
		sameServer, atWork bool
	)
	batch.Queue(`select set_config('role', 'none', true)`) // revert to the login role, since another role cannot see the login's wait events
	batch.Queue(sessionActivitySQL, s.pid, s.onStandby, s.serverStartTime, c.probeTiming.probeEvery/2).QueryRow(func(row pgx.Row) error {
		return row.Scan(&sameServer, &atWork)
	})
	switch err := conn.SendBatch(ctx, &batch).Close(); {
	case err != nil || !sameServer:
		return probeInconclusive
	case atWork:
		return probeSessionActive
	default:
		return probeSessionIdleOrGone
	}
}

// probeTiming holds the intervals and limits for detecting a lost response.
type probeTiming struct {
	probeEvery        time.Duration
	inconclusiveLimit time.Duration // how long to wait if all probes are inconclusive
}

var defaultProbeTiming = probeTiming{probeEvery: 10 * time.Second, inconclusiveLimit: 10 * time.Minute}

// These bound the estimated upload time of a request, during which it is not considered lost. A request may sit in
// kernel and proxy buffers long after it was written, and meanwhile its server session waits for the client, just as if
// the request had been lost.
const (
	minUploadBytesPerSecond = 32 << 10 // bytes per second
	maxInTransitBytes       = 16 << 20
)

func uploadTime(bytes int64) time.Duration {
	return time.Duration(min(bytes, maxInTransitBytes)) * time.Second / minUploadBytesPerSecond
}
