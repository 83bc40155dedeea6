package server

import (
	"context"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/priority"
)

// poolMonitor is the pgx tracer of the broker's pool. It makes work of a low priority wait for its turn, and tells the
// readiness check when a statement succeeds.
//
// A turn lasts exactly as long as its connection is lent. So no caller can keep one between two statements, and the
// replica's pool takes none.
type poolMonitor struct {
	turns   *priority.Turns
	success atomic.Pointer[chan struct{}] // closed by the next statement that succeeds; nil if nobody has asked
}

var _ interface {
	pgx.QueryTracer
	pgx.BatchTracer
	pgxpool.AcquireTracer
	pgxpool.ReleaseTracer
} = (*poolMonitor)(nil)

// lentKey is in the CustomData of a connection while the pool has lent it. Its value is the function that ends the turn, if any.
const lentKey = "leat.lent"

// turnKey carries that function from TraceAcquireStart to TraceAcquireEnd.
type turnKey struct{}

// monitorOf returns the monitor of a pool. For a pool without one, it returns a monitor that sees nothing.
func monitorOf(pool *pgxpool.Pool) *poolMonitor {
	if monitor, ok := pool.Config().ConnConfig.Tracer.(*poolMonitor); ok {
		return monitor
	}
	return &poolMonitor{}
}

// isPoolBusy reports whether a statement would have to wait for another one's connection.
func isPoolBusy(pool *pgxpool.Pool) bool {
	stat := pool.Stat()
	return stat.IdleConns() == 0 && stat.TotalConns() >= stat.MaxConns()
}

// TraceAcquireStart waits for a turn. If ctx ends first, the pool returns its error.
func (m *poolMonitor) TraceAcquireStart(ctx context.Context, _ *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	if endTurn := m.turns.Take(ctx); endTurn != nil {
		return context.WithValue(ctx, turnKey{}, endTurn)
	}
	return ctx
}

// TraceAcquireEnd hands the turn to the connection, or ends it if there is none.
func (*poolMonitor) TraceAcquireEnd(ctx context.Context, _ *pgxpool.Pool, data pgxpool.TraceAcquireEndData) {
	turn := ctx.Value(turnKey{})
	if data.Conn != nil {
		data.Conn.PgConn().CustomData()[lentKey] = turn
	} else if endTurn, ok := turn.(func()); ok {
		endTurn()
	}
}

// TraceRelease ends the connection's turn.
func (*poolMonitor) TraceRelease(_ *pgxpool.Pool, data pgxpool.TraceReleaseData) {
	custom := data.Conn.PgConn().CustomData()
	if endTurn, ok := custom[lentKey].(func()); ok {
		endTurn()
	}
	delete(custom, lentKey)
}

// nextSuccess returns a channel that is closed when the next statement succeeds.
func (m *poolMonitor) nextSuccess() <-chan struct{} {
	for {
		if success := m.success.Load(); success != nil {
			return *success
		}
		m.success.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

func (m *poolMonitor) noteResult(conn *pgx.Conn, err error) {
	if err != nil || m.success.Load() == nil {
		return
	}
	if _, lent := conn.PgConn().CustomData()[lentKey]; !lent { // the pool may still reject a connection that it is setting up
		return
	}
	if success := m.success.Swap(nil); success != nil {
		close(*success)
	}
}

// TraceQueryEnd notes the result of a statement.
func (m *poolMonitor) TraceQueryEnd(_ context.Context, conn *pgx.Conn, data pgx.TraceQueryEndData) {
	m.noteResult(conn, data.Err)
}

// TraceBatchEnd notes the result of a batch.
func (m *poolMonitor) TraceBatchEnd(_ context.Context, conn *pgx.Conn, data pgx.TraceBatchEndData) {
	m.noteResult(conn, data.Err)
}

// TraceQueryStart does nothing.
func (*poolMonitor) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

// TraceBatchStart does nothing.
func (*poolMonitor) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return ctx
}

// TraceBatchQuery does nothing.
func (*poolMonitor) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
