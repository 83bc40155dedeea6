package commands_test

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// deadlines records by statement name whether it had a deadline.
type deadlines struct{ sync.Map }

func (d *deadlines) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	name, _, _ := strings.Cut(query.SQL, "\n")
	_, has := ctx.Deadline()
	d.Store(name[strings.LastIndex(name, ".")+1:], has)
	return ctx
}

func (d *deadlines) TraceBatchStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	for _, query := range data.Batch.QueuedQueries {
		d.TraceQueryStart(ctx, conn, pgx.TraceQueryStartData{SQL: query.SQL})
	}
	return ctx
}

func (*deadlines) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData)     {}
func (*deadlines) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
func (*deadlines) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData)     {}

// Without a deadline, a silent database connection would stop a push consumer for ever.
func TestSettlementsHaveDeadlines(t *testing.T) {
	t.Parallel()
	seen := &deadlines{}
	config := dbtest.New(t).Config()
	config.ConnConfig.Tracer = seen
	pool, err := pgxpool.NewWithConfig(ctx, config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	b := serve(t, pool, commands.Config{})
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "", "a", "b")
	got := b.receive("q", 2)

	_, _, err = b.Extend(ctx, commands.ExtendRequest{SettleRequest: settle("q", got...)})
	require.NoError(t, err)
	_, err = b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", got[0])})
	require.NoError(t, err)
	_, err = b.Release(ctx, settle("q", got[1]))
	require.NoError(t, err)
	b.ack("q", got...)
	for _, name := range []string{"extend", "nack", "release", "ack", "receiptOutcomes"} {
		has, _ := seen.Load(name)
		require.Equal(t, true, has, name)
	}
}
