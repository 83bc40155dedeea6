package apptx_test

import (
	"context"
	"database/sql"
	"io"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api/internal/apptx"
)

// slowTx takes the same time for each step. Its statements fail.
type slowTx struct {
	pgx.Tx
	delay time.Duration
}

func (s slowTx) wait() error {
	<-time.After(s.delay)
	return nil
}

func (s slowTx) Begin(context.Context) (pgx.Tx, error) { return s, s.wait() }
func (s slowTx) Commit(context.Context) error          { return s.wait() }
func (s slowTx) Rollback(context.Context) error        { return s.wait() }

func (s slowTx) Query(context.Context, string, ...any) (pgx.Rows, error) {
	_ = s.wait()
	return nil, io.EOF
}

// slowSQLTx is slowTx for database/sql.
type slowSQLTx struct{ slow slowTx }

func (s slowSQLTx) Commit() error   { return s.slow.wait() }
func (s slowSQLTx) Rollback() error { return s.slow.wait() }

func (s slowSQLTx) QueryContext(context.Context, string, ...any) (*sql.Rows, error) {
	_ = s.slow.wait()
	return nil, io.EOF
}

type warningCounter struct{ atomic.Int64 }

func (c *warningCounter) Write(line []byte) (int, error) {
	c.Add(int64(strings.Count(string(line), "has waited for the database")))
	return len(line), nil
}

func TestLongWaitsAreLogged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for delay, want := range map[time.Duration]int64{59 * time.Second: 0, time.Hour: 3} {
			slow := slowTx{delay: delay}
			begin := func(context.Context) (any, slowSQLTx, error) { return nil, slowSQLTx{slow}, slow.wait() }
			for _, db := range []apptx.DB{apptx.Pgx(struct{ apptx.Beginner }{slow}), apptx.Adapted(begin)} {
				for _, outcome := range []error{nil, io.EOF} {
					warnings := &warningCounter{}
					ctx := apptx.WithLogger(t.Context(), slog.New(slog.NewTextHandler(warnings, nil)))
					_, err := apptx.Run(ctx, db, func(tx *apptx.Tx) error {
						_ = tx.Exec(ctx, "select")
						<-time.After(time.Hour) // the application's own work
						return outcome
					})
					require.ErrorIs(t, err, outcome)
					require.Equal(t, want, warnings.Load(), "for the beginning, the statement and the end")
				}
			}
		}
	})
}
