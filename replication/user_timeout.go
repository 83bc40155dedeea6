package replication

import (
	"context"
	"fmt"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"
)

const userTimeoutSQL = `-- replication.userTimeout
select current_setting('tcp_user_timeout')`

// borrowUserTimeout gives a replication connection the tcp_user_timeout of an ordinary one, until restore is called.
//
// A replication connection normally has none, because wal_sender_timeout ends its session if the broker's host vanishes. But that
// applies only once the replication has started. Before, PostgreSQL would retransmit a response for a quarter of an hour, while
// the slot retains WAL. That can still happen to the response to restore, if the host vanishes within that one round trip.
func borrowUserTimeout(ctx context.Context, conn, ordinary *pgconn.PgConn) (restore func(context.Context) error, err error) {
	own, err := userTimeout(ctx, conn)
	if err != nil {
		return nil, err
	}
	borrowed, err := userTimeout(ctx, ordinary)
	if err != nil {
		return nil, err
	}
	if borrowed == own { // as through a pooler, or on a server whose system has no such timeout
		return func(context.Context) error { return nil }, nil
	}
	if err := setUserTimeout(ctx, conn, borrowed); err != nil {
		return nil, err
	}
	return func(ctx context.Context) error { return setUserTimeout(ctx, conn, own) }, nil
}

// userTimeout returns the timeout of the server's end of a connection, in milliseconds.
func userTimeout(ctx context.Context, conn *pgconn.PgConn) (int, error) {
	results, err := conn.Exec(ctx, userTimeoutSQL).ReadAll()
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(results[0].Rows[0][0]))
}

func setUserTimeout(ctx context.Context, conn *pgconn.PgConn, milliseconds int) error {
	return conn.Exec(ctx, fmt.Sprintf("set tcp_user_timeout = %d", milliseconds)).Close()
}
