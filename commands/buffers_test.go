package commands_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// beforePublish is a tracer that runs just before pgx encodes the arguments of a publish.
type beforePublish func()

func (f beforePublish) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	if strings.Contains(data.SQL, "leat_core.write_messages(") {
		f()
	}
	return ctx
}

func (f beforePublish) TraceBatchStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	for _, query := range data.Batch.QueuedQueries {
		f.TraceQueryStart(ctx, conn, pgx.TraceQueryStartData{SQL: query.SQL})
	}
	return ctx
}

func (beforePublish) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData)     {}
func (beforePublish) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
func (beforePublish) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData)     {}

func TestACallerWhoHasLeftMayReuseItsPayload(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"publish", "transact"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			call, leave := context.WithTimeout(ctx, timeout)
			defer leave()
			reused := make(chan struct{})
			config := dbtest.Borrow(t).Config()
			config.ConnConfig.Tracer = beforePublish(func() {
				leave()
				<-reused
			})
			pool, err := pgxpool.NewWithConfig(ctx, config)
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			b := serve(t, pool, commands.Config{})
			b.declare("q", spec.Standard, commands.PolicyPatch{})

			payload := []byte("1")
			request := commands.PublishRequest{Channel: "q", Messages: []commands.Message{{Payload: payload}}}
			if name == "publish" {
				_, err = b.Publish(call, request)
			} else {
				_, err = b.Transact(call, commands.Transaction{Publish: []commands.PublishRequest{request, request}})
			}
			copy(payload, "2")
			close(reused)
			require.ErrorIs(t, err, context.Canceled)
			require.Equal(t, "1", payloads(b.receive("q", 1))[0])
		})
	}
}

func TestAConsumerKeepsItsOwnKeys(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "ann", "1")
	b.publishTexts("q", "bob", "2")
	keys := []string{"ann"}
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 10, RoutingKeys: keys})
	keys[0] = "bob"
	require.Equal(t, []string{"1"}, payloads(next(t, c)))
}
