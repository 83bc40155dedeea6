package pgsession

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"regexp"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
)

// settingsPreamble holds the statements that apply Leat's session settings to one transaction, in each of PostgreSQL's query
// protocols.
type settingsPreamble struct {
	// simpleQuery applies the session settings in the simple query protocol. It takes no snapshot, so a BEGIN after it can
	// still choose its isolation level. pgx sends BEGIN as a simple query, except in Batch.BeginTx.
	simpleQuery          string
	simpleStatementCount int32 // number of setup statements sent ahead of a simple-protocol query
	// extendedMessages applies the session settings in the extended query protocol. It has two statements and no Sync, so it
	// shares the transaction of the request that follows. It avoids SET LOCAL, which would log a warning here.
	extendedMessages []byte
}

func (c *Config) setPreamble(pins settings) (err error) {
	p := &settingsPreamble{simpleQuery: setReadCommittedSQL + ";" + pins.join("set local %s = %s;", ""), simpleStatementCount: int32(len(pins)) + 1}
	for _, sql := range []string{setReadCommittedSQL, "select " + pins.join("set_config('%s', %s, true)", ", ")} {
		for _, message := range []pgproto3.FrontendMessage{&pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{}} {
			if p.extendedMessages, err = message.Encode(p.extendedMessages); err != nil {
				return err
			}
		}
	}
	c.poolerPreamble.Store(p)
	return nil
}

// headerSize is the size of a protocol message's type and length. The length counts itself, but not the type.
const headerSize = 5

// vacuumPattern matches VACUUM statements. No settings are prepended to them, because they cannot share a transaction with
// other statements.
var vacuumPattern = regexp.MustCompile(`(?i)^(\s|--.*\n)*vacuum\b`)

// preambleInjector sits between pgx and a connection pooler. It prepends the statements that apply the session settings to
// each request that begins a transaction, and hides their responses. pgx has no hook for this, and at this level no
// caller of the pool can forget it.
//
// It relies on pgx to write whole requests, and to wait for ReadyForQuery before the next one.
type preambleInjector struct {
	r        *bufio.Reader
	w        io.Writer
	preamble *atomic.Pointer[settingsPreamble]

	idle              atomic.Bool  // the next request begins a transaction
	pendingStatements atomic.Int32 // injected setup statements that have not completed yet
	unreadBytes       int          // unread bytes of the current message
	discardMessage    bool         // the current message responds to an injected statement, so pgx must not see it
}

func newPreambleInjector(r io.Reader, w io.Writer, p *atomic.Pointer[settingsPreamble]) *preambleInjector {
	return &preambleInjector{r: bufio.NewReaderSize(r, 32<<10), w: w, preamble: p}
}

func (w *preambleInjector) Write(request []byte) (int, error) {
	if !w.idle.Swap(false) {
		return w.w.Write(request)
	}
	p := w.preamble.Load()
	out := request
	switch kind := request[0]; {
	case kind == 'Q' && !vacuumPattern.Match(request[headerSize:]): // a Query message (simple protocol)
		out = slices.Concat(request[:headerSize], []byte(p.simpleQuery), request[headerSize:])
		binary.BigEndian.PutUint32(out[1:], binary.BigEndian.Uint32(request[1:])+uint32(len(p.simpleQuery)))
		w.pendingStatements.Store(p.simpleStatementCount)
	case kind == 'P', kind == 'B': // a Parse or Bind message (extended protocol)
		out = slices.Concat(p.extendedMessages, request)
		w.pendingStatements.Store(2)
	}
	n, err := w.w.Write(out)
	return min(n, len(request)), err
}

// Read can be resumed after a timeout.
func (w *preambleInjector) Read(into []byte) (n int, err error) {
	for err == nil {
		switch {
		case w.unreadBytes == 0:
			err = w.classifyNextMessage()
		case w.discardMessage:
			n, err = w.r.Discard(w.unreadBytes)
			w.unreadBytes -= n
		default:
			n, err = w.r.Read(into[:min(len(into), w.unreadBytes)])
			w.unreadBytes -= n
			return n, err
		}
	}
	return 0, err
}

// classifyNextMessage classifies the next message without consuming it.
func (w *preambleInjector) classifyNextMessage() error {
	head, err := w.r.Peek(headerSize)
	if err != nil {
		return err
	}
	w.discardMessage = false
	switch head[0] {
	case 'Z': // ReadyForQuery; after an error, the server skips the remaining injected statements
		if head, err = w.r.Peek(headerSize + 1); err != nil {
			return err
		}
		w.pendingStatements.Store(0)
		w.idle.Store(head[headerSize] == 'I')
	case '1', '2', 'D': // a ParseComplete, BindComplete or DataRow message
		w.discardMessage = w.pendingStatements.Load() > 0
	case 'C': // a CommandComplete message
		if w.discardMessage = w.pendingStatements.Load() > 0; w.discardMessage {
			w.pendingStatements.Add(-1)
		}
	}
	w.unreadBytes = 1 + int(binary.BigEndian.Uint32(head[1:]))
	return nil
}

// KeepsSession reports whether a connection of Connect keeps its session between transactions, as LISTEN requires. It
// does through a proxy or a session pooler, but not through a transaction pooler.
func (c *Config) KeepsSession(ctx context.Context, conn *pgx.Conn) (bool, error) {
	if c.poolerPreamble.Load() == nil {
		return true, nil
	}
	other, err := c.Connect(ctx, defaultApplicationName)
	if err != nil {
		return false, err
	}
	defer other.Close(ctx)
	// A transaction pooler either reuses the last session or rotates them. In both cases, this order of queries makes
	// both clients see the same session.
	owners := map[uint32]*pgx.Conn{}
	for _, client := range []*pgx.Conn{conn, conn, other, conn, other, other} {
		var pid uint32
		if err := client.QueryRow(ctx, `select pg_backend_pid()`).Scan(&pid); err != nil {
			return false, err
		}
		if owner, seen := owners[pid]; seen && owner != client {
			return false, nil
		}
		owners[pid] = client
	}
	return len(owners) == 2, nil
}
