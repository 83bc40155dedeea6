package dbtest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// sessionKeeper is a proxy that keeps the sessions of one database open after their clients have left, and hands them to
// later clients. A new session has to read the catalogs, and to compile and plan each function that it calls, which costs
// more than most tests do. Clients see the session's own process ID, so Leat does not take the keeper for a pooler.
type sessionKeeper struct {
	server   string // the path of the server's socket
	user     string // sessions of other users and databases are only passed through
	database string

	opened atomic.Int64
	mu     sync.Mutex
	idle   []*session // the one that was used last is at the end
}

// maxIdleSessions keeps the idle sessions of all lent databases well below max_connections.
const maxIdleSessions = 12

// session is a connection to the server.
type session struct {
	net.Conn
	number     int64  // counts the keeper's sessions
	parameters string // the client's startup parameters
	greeting   []byte // the server's response to them, up to the first ReadyForQuery
	pid        uint32
}

// serve accepts clients until ctx ends. It then disconnects them, and returns when their sessions are idle or closed.
func (k *sessionKeeper) serve(ctx context.Context, listener *net.UnixListener) {
	var clients sync.WaitGroup
	defer clients.Wait()
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	for {
		client, err := listener.AcceptUnix()
		if err != nil {
			return
		}
		clients.Go(func() {
			defer client.Close()
			// A Terminate that the client has already sent can still be read, so its session is kept.
			defer context.AfterFunc(ctx, func() {
				_ = client.CloseRead()
				_ = client.CloseWrite()
			})()
			_ = k.serveClient(client) // the client sees a closed connection, as it would without the keeper
		})
	}
}

func (k *sessionKeeper) serveClient(client net.Conn) error {
	packet, err := readPacket(client, 0)
	if err != nil {
		return err
	}
	var startup pgproto3.StartupMessage
	keep := startup.Decode(packet[4:]) == nil && // otherwise it is a cancel request, or a request for encryption
		startup.Parameters["user"] == k.user && startup.Parameters["database"] == k.database && startup.Parameters["replication"] == ""
	parameters := fmt.Sprint(startup.ProtocolVersion, startup.Parameters)

	var s *session
	if keep {
		s = k.take(parameters)
	}
	if s == nil {
		if s, err = k.open(packet, parameters); err != nil {
			return err
		}
		keep = keep && s.readGreeting() == nil && s.exec(resumeSessionSQL) == nil
	}
	if _, err = client.Write(s.greeting); err == nil && s.relay(client, keep) && s.exec(suspendSessionSQL) == nil {
		k.put(s)
		return nil
	}
	return errors.Join(err, s.Close())
}

// suspendSessionSQL does what DISCARD ALL does, except that it keeps the plans.
const suspendSessionSQL = `rollback; close all; set session authorization default; reset all; deallocate all; unlisten *;
select pg_catalog.pg_advisory_unlock_all(); discard temp; discard sequences; set application_name = 'dbtest idle'`

// resumeSessionSQL fails if a new session would differ from a kept one, because the test has altered the database or the role.
const resumeSessionSQL = `reset application_name;
select 1 / count(*) from pg_catalog.pg_database d
where d.datname = current_database() and d.datallowconn and not exists (
    select from pg_catalog.pg_db_role_setting s where s.setdatabase in (0, d.oid) and s.setrole in (0, session_user::regrole))`

func (k *sessionKeeper) open(startup []byte, parameters string) (*session, error) {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: k.server})
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(startup); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &session{Conn: conn, number: k.opened.Add(1), parameters: parameters}, nil
}

// take returns an idle session with these startup parameters, or nil. It prefers the oldest, which has the most plans.
func (k *sessionKeeper) take(parameters string) *session {
	k.mu.Lock()
	var s *session
	if fit := slices.DeleteFunc(slices.Clone(k.idle), func(s *session) bool { return s.parameters != parameters }); len(fit) > 0 {
		s = slices.MinFunc(fit, func(a, b *session) int { return cmp.Compare(a.number, b.number) })
		k.idle = slices.DeleteFunc(k.idle, func(other *session) bool { return other == s })
	}
	k.mu.Unlock()
	if s != nil && s.exec(resumeSessionSQL) != nil { // the test may also have terminated it
		_ = s.Close()
		return k.take(parameters)
	}
	return s
}

func (k *sessionKeeper) put(s *session) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.idle = append(k.idle, s); len(k.idle) > maxIdleSessions {
		_ = k.idle[0].Close()
		k.idle = k.idle[1:]
	}
}

// idlePIDs returns the process IDs of the idle sessions.
func (k *sessionKeeper) idlePIDs() []uint32 {
	k.mu.Lock()
	defer k.mu.Unlock()
	pids := []uint32{}
	for _, s := range k.idle {
		pids = append(pids, s.pid)
	}
	return pids
}

// close closes the idle sessions. Call it after serve has returned.
func (k *sessionKeeper) close() {
	for _, s := range k.idle {
		_ = s.Close()
	}
}

// readGreeting reads the response to the startup packet. The server trusts its socket, so it asks for no password.
func (s *session) readGreeting() error {
	for {
		message, err := readPacket(s, 1)
		if err != nil {
			return err
		}
		s.greeting = append(s.greeting, message...)
		switch message[0] {
		case 'K': // BackendKeyData
			s.pid = binary.BigEndian.Uint32(message[5:])
		case 'Z': // ReadyForQuery
			return nil
		}
	}
}

// exec runs statements while no client is attached.
func (s *session) exec(sql string) error {
	query, err := (&pgproto3.Query{String: sql}).Encode(nil)
	if err == nil {
		_, err = s.Write(query)
	}
	var refusal error
	for err == nil {
		var message []byte
		switch message, err = readPacket(s, 1); {
		case err != nil:
		case message[0] == 'E':
			refusal = fmt.Errorf("%q", message)
		case message[0] == 'Z':
			return refusal
		}
	}
	return err
}

// terminate is the message with which a client leaves.
var terminate = []byte{'X', 0, 0, 0, 4}

// relay forwards traffic until either side ends it. If keep is set, and the client leaves without a request under way, relay
// withholds its Terminate and returns true.
func (s *session) relay(client net.Conn, keep bool) (kept bool) {
	var (
		requests, responses messageScanner
		unanswered          atomic.Int64 // Query and Sync messages, each of which gets one ReadyForQuery
		synced              = true       // the client's last message was one of these
		responder           sync.WaitGroup
	)
	responder.Go(func() {
		forward(s, client, func(chunk []byte) bool {
			responses.scan(chunk, func(kind byte) {
				if kind == 'Z' {
					unanswered.Add(-1)
				}
			})
			return true
		})
		_ = client.Close()
		_ = s.SetWriteDeadline(time.Now()) // a server whose responses nobody reads stops reading too
	})
	forward(client, s, func(chunk []byte) bool {
		kept = keep && bytes.Equal(chunk, terminate) && requests.between() && synced && unanswered.Load() == 0
		requests.scan(chunk, func(kind byte) {
			if synced = kind == 'Q' || kind == 'S'; synced {
				unanswered.Add(1)
			}
		})
		return !kept
	})
	_ = client.Close()
	_ = s.SetReadDeadline(time.Now()) // ends the responder
	responder.Wait()
	return kept && responses.between() && s.SetDeadline(time.Time{}) == nil
}

// forward copies data until an error occurs, or inspect returns false.
func forward(from io.Reader, to io.Writer, inspect func(chunk []byte) bool) {
	buffer := make([]byte, 64<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil || !inspect(buffer[:n]) {
			return
		}
		if _, err := to.Write(buffer[:n]); err != nil {
			return
		}
	}
}

// messageScanner finds the messages of PostgreSQL's protocol in a stream that arrives in arbitrary chunks.
type messageScanner struct {
	header []byte // what has arrived of the next message's kind and length
	left   int    // the bytes of the current message that have not arrived
}

// scan calls found for each message whose header ends in this chunk.
func (m *messageScanner) scan(chunk []byte, found func(kind byte)) {
	for len(chunk) > 0 {
		if n := min(m.left, len(chunk)); n > 0 {
			m.left -= n
			chunk = chunk[n:]
			continue
		}
		n := min(5-len(m.header), len(chunk))
		m.header = append(m.header, chunk[:n]...)
		chunk = chunk[n:]
		if len(m.header) == 5 {
			found(m.header[0])
			m.left = int(binary.BigEndian.Uint32(m.header[1:])) - 4
			m.header = m.header[:0]
		}
	}
}

// between reports whether the stream is at the end of a message.
func (m *messageScanner) between() bool { return m.left == 0 && len(m.header) == 0 }

// readPacket reads a whole message whose length comes after a prefix: 1 byte for its kind, or 0 in a startup packet.
func readPacket(from io.Reader, prefix int) ([]byte, error) {
	packet := make([]byte, prefix+4)
	if _, err := io.ReadFull(from, packet); err != nil {
		return nil, err
	}
	body, err := io.ReadAll(io.LimitReader(from, int64(binary.BigEndian.Uint32(packet[prefix:]))-4))
	return slices.Concat(packet, body), err
}
