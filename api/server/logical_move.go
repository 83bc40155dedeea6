package server

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
)

const finishMoveSQL = `-- server.finishMove
select leat_core.repair_sequences(), (select f.fault || ': ' || f.fix from leat_core.move_faults() f where f.needs_operator)
where leat_core.just_moved()`

// finishMove repairs the sequences of a log that has just come to another database, and refuses the log if it needs
// a step of the operator. A database that a broker has served already is never refused.
func finishMove(ctx context.Context, pool *pgxpool.Pool) error {
	var missing *string
	if err := pool.QueryRow(ctx, finishMoveSQL).Scan(nil, &missing); err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return fmt.Errorf("check the sequences and the pseudonym key: %w", eventstore.FromPg(err))
	} else if missing != nil {
		return errors.New(*missing)
	}
	return nil
}

const moveFaultsSQL = `-- server.moveFaults
select f.fault, f.fix from leat_core.move_faults() f`

// checkMove reports what a move by logical replication has left behind.
func (d *doctor) checkMove(ctx context.Context) {
	var fault, fix string
	rows, _ := d.pool.Query(ctx, moveFaultsSQL) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&fault, &fix}, func() error {
		d.fail("move", fix, "%s", fault)
		return nil
	})
	if err != nil {
		d.fail("move", "", "%v", err)
	}
}
