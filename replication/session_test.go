package replication

import (
	"bytes"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"
)

// idleSession returns a session whose server sends nothing except one byte for each status update that requests a reply.
func idleSession(t *testing.T, cfg TailConfig) *walSession {
	t.Helper()
	client, server := net.Pipe()
	t.Cleanup(func() { _ = client.Close() })
	go func() {
		backend := pgproto3.NewBackend(server, server)
		for {
			message, err := backend.Receive()
			if err != nil {
				return
			}
			if update, ok := message.(*pgproto3.CopyData); ok && bytes.HasSuffix(update.Data, []byte{1}) {
				_, _ = server.Write([]byte{0}) // fails only after the test has ended
			}
		}
	}()
	config, err := pgconn.ParseConfig("")
	require.NoError(t, err)
	conn, err := pgconn.Construct(&pgconn.HijackedConn{Conn: client, Config: config})
	require.NoError(t, err)
	return &walSession{
		tail:         &Tail{cfg: cfg},
		conn:         conn,
		rawReader:    client,
		stopReason:   func() error { return nil },
		lastReceived: time.Now(),
	}
}

// Each status update takes a snapshot, which a busy server can delay beyond the next update. The tail still requests a
// reply in time and reads it, so it does not take the server for silent.
func TestTailStaysConnectedWhileSnapshotsAreSlow(t *testing.T) {
	t.Parallel()
	cfg := TailConfig{StatusEvery: 10 * time.Second, Silence: 30 * time.Second, Wanted: func() bool { return true }}
	for _, delay := range []time.Duration{0, 9 * time.Second, 12 * time.Second, 25 * time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := idleSession(t, cfg)
				s.held.takeSnapshot = func() (*snapshot, error) {
					<-time.After(delay)
					return &snapshot{}, nil
				}
				for range 3 {
					_, err := s.Read(make([]byte, 1))
					require.NoError(t, err)
				}
			})
		})
	}
}
