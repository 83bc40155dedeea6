package apptx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Beginner is a pool, a connection, or a transaction in which Run makes a savepoint.
type Beginner interface {
	Begin(ctx context.Context) (pgx.Tx, error)
}

// Pgx returns the DB for a pool, a connection or a transaction of pgx.
func Pgx(db Beginner) DB {
	_, pooled := db.(*pgxpool.Pool)
	_, nested := db.(pgx.Tx)
	return func(ctx context.Context) (*Tx, error) {
		fresh := isOutsideTransaction(db)
		tx, err := db.Begin(ctx)
		if err != nil {
			return nil, err
		}
		// Only a pool keeps the connection from the application.
		return &Tx{Query: PgxQuery(tx), driver: &guardedTx{Tx: tx, nested: nested, suspect: !pooled}, fresh: fresh}, nil
	}
}

func isOutsideTransaction(db Beginner) bool {
	switch db := db.(type) {
	case *pgx.Conn:
		return db.PgConn().TxStatus() == 'I'
	case *pgxpool.Conn:
		return isOutsideTransaction(db.Conn())
	}
	_, pooled := db.(*pgxpool.Pool)
	return pooled
}

// PgxQuery returns the Query for a transaction or a connection of pgx.
func PgxQuery(db interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
},
) Query {
	return func(ctx context.Context, each func(pgx.Row) error, sql string, args ...any) error {
		defer Watch(ctx).Stop()
		rows, err := db.Query(ctx, sql, args...)
		if err != nil {
			return err
		}
		defer rows.Close()
		return forEachRow(rows, each)
	}
}

// guardedTx keeps the application from ending a transaction. It defers a commit, and turns a rollback into a failure.
type guardedTx struct {
	pgx.Tx

	nested          bool // Tx is a savepoint
	suspect         bool // the application may have ended the transaction, so PostgreSQL has to be asked
	ended           bool // the application has ended the transaction
	commitRequested bool // the application has asked for a commit
	committed       bool // a statement of the application has really committed
	err             error
}

// handle forgets the commit of the previous handler in a batch. Otherwise this one's rollback would pass for the harmless
// one that follows a commit.
func (t *guardedTx) handle() any {
	t.commitRequested = false
	return t
}

func (t *guardedTx) rollback(ctx context.Context) error {
	defer Watch(ctx).Stop()
	return t.Tx.Rollback(ctx)
}

// execOwn runs statements of the client that begin or end a transaction.
func (t *guardedTx) execOwn(ctx context.Context, sql string) error {
	defer Watch(ctx).Stop()
	_, err := t.Tx.Exec(ctx, sql)
	return err
}

// interrupted begins a new transaction if this one has ended, so that later statements can be rolled back.
func (t *guardedTx) interrupted(ctx context.Context) bool {
	if t.Tx.Conn().PgConn().TxStatus() == 'I' {
		err := t.execOwn(context.WithoutCancel(ctx), "begin")
		t.suspect = true
		t.ended = true
		t.err = cmp.Or(t.err, err)
	}
	return t.ended || t.committed
}

func (t *guardedTx) end(ctx context.Context, tx *Tx, err error) (lost bool, _ error) {
	if err = cmp.Or(err, t.err); err == nil && tx.shared && !t.isKnownIntact() {
		var committed bool
		committed, err = tx.checkIntact(ctx)
		t.committed = t.committed || committed
	}
	switch {
	case err == nil && !t.committed:
		err = watched(ctx, func() error { return t.Tx.Commit(ctx) })
		pgErr, refused := errors.AsType[*pgconn.PgError](err)
		return err != nil && (!refused || pgErr.SeverityUnlocalized == "FATAL"), err
	case err == nil: // The beginning is stored, so the rest must be too, whatever becomes of a caller's transaction.
		if err = t.execOwn(ctx, "commit; begin"); err == nil {
			if !t.nested {
				_ = t.rollback(ctx) // of the empty transaction; it releases the connection
			}
			return false, nil
		}
	}
	if t.nested && t.rollback(ctx) == nil { // the savepoint still exists, so nothing has committed
		return false, err
	}
	if t.committed || tx.shared && hasCommitted(ctx, PgxQuery(t.Tx.Conn()), tx.id) {
		err = fmt.Errorf("%w: %w", ErrPartialCommit, err)
	}
	if t.nested { // pgx closes the connection by itself, except after a savepoint
		_ = t.Tx.Conn().Close(ctx)
	} else if t.rollback(ctx) == nil {
		return false, err
	}
	return !isOwnTimeout(ctx, err), err
}

// isOwnTimeout reports whether the application's own timeout has ended a statement. Drivers close the connection then, but
// the database is not to blame.
func isOwnTimeout(ctx context.Context, err error) bool {
	const queryCanceled = "57014"
	return ctx.Err() == nil && (errors.Is(err, context.DeadlineExceeded) || SQLState(err) == queryCanceled)
}

// isKnownIntact saves the round trip of checkIntact if the application has run only plain statements, and none has failed.
func (t *guardedTx) isKnownIntact() bool {
	conn := t.Tx.Conn().PgConn()
	return !t.suspect && !conn.IsBusy() && !conn.IsClosed() && conn.TxStatus() == 'T'
}

var (
	commitStatement = regexp.MustCompile(`(?i)^\s*(commit|end)(\s+(work|transaction))?[\s;]*$`)
	// plainStatement matches a single statement that cannot end a transaction.
	plainStatement = regexp.MustCompile(`(?i)^(\s|--[^\r\n]*[\r\n])*(select|insert|update|delete|merge|with)\b[^;]*[\s;]*$`)
)

func (t *guardedTx) observe(sql string) { t.suspect = t.suspect || !plainStatement.MatchString(sql) }

func (t *guardedTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	if commitStatement.MatchString(sql) {
		return pgconn.NewCommandTag("COMMIT"), t.Commit(ctx)
	}
	t.observe(sql)
	tag, err := t.Tx.Exec(ctx, sql, args...)
	t.committed = t.committed || tag.String() == "COMMIT" // note it now, because a lost connection cannot be asked
	if !errors.Is(err, pgx.ErrTxClosed) {
		t.interrupted(ctx)
	}
	return tag, err
}

func (t *guardedTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	t.observe(sql)
	return t.Tx.Query(ctx, sql, args...)
}

func (t *guardedTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	t.observe(sql)
	return t.Tx.QueryRow(ctx, sql, args...)
}

func (t *guardedTx) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	for _, query := range batch.QueuedQueries {
		t.observe(query.SQL)
	}
	return t.Tx.SendBatch(ctx, batch)
}

func (t *guardedTx) Begin(ctx context.Context) (pgx.Tx, error) {
	t.suspect = true
	return t.Tx.Begin(ctx)
}

func (t *guardedTx) Conn() *pgx.Conn {
	t.suspect = true
	return t.Tx.Conn()
}

func (t *guardedTx) Commit(context.Context) error {
	t.commitRequested = true
	return t.err
}

func (t *guardedTx) Rollback(context.Context) error {
	if t.commitRequested { // the usual "defer tx.Rollback(ctx)"
		t.commitRequested = false
		return pgx.ErrTxClosed
	}
	t.err = errRolledBack
	return t.err
}
