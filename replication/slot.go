package replication

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

const (
	// slotCheckInterval is how often the session checks which transaction the slot waits for.
	slotCheckInterval = time.Second
	// slotTimeout is the timeout for creating a slot, unless it is waiting for a transaction.
	slotTimeout = 30 * time.Second
)

// createSlot creates the replication slot. PostgreSQL first waits for all open write transactions, in any database of
// the server. Meanwhile, the tail's State reports which transaction is blocking it.
func (s *walSession) createSlot(ctx context.Context) error {
	creating, cancel := context.WithCancelCause(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		s.watchSlot(creating, cancel)
	}()
	made, err := pglogrepl.CreateReplicationSlot(creating, s.conn, s.slotName, s.tail.cfg.Decoder, pglogrepl.CreateReplicationSlotOptions{
		Temporary: true, Mode: pglogrepl.LogicalReplication, SnapshotAction: "NOEXPORT_SNAPSHOT",
	})
	if cause := context.Cause(creating); err != nil && cause != nil && ctx.Err() == nil {
		err = cause
	}
	cancel(nil)
	<-watched
	if err == nil {
		s.receivedLSN, err = pglogrepl.ParseLSN(made.ConsistentPoint)
	}
	return err
}

var errSlotStuck = errors.New("the server does not respond, although the slot waits for no transaction")

// watchSlot reports which transaction is blocking the creation of the replication slot. If creation stalls with no such
// transaction, it assumes that the connection is dead and gives up.
func (s *walSession) watchSlot(ctx context.Context, giveUp context.CancelCauseFunc) {
	waits := time.Now() // when slot creation was last seen waiting for a transaction
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(slotCheckInterval):
		}
		reason, err := s.blockingTransaction(ctx)
		switch {
		case err != nil && ctx.Err() == nil:
			s.tail.cfg.Logger.Debug("look for the transaction that the slot waits for", "error", err)
		case reason != "":
			waits = time.Now()
			if s.tail.noteNoSlot(reason) {
				s.tail.cfg.Logger.Info("the broker cannot read the write-ahead log yet", "reason", reason)
			}
		}
		if time.Since(waits) > slotTimeout {
			giveUp(errSlotStuck)
			return
		}
	}
}

const blockingTransactionSQL = `-- replication.blockingTransaction
select b.pid,
       coalesce(a.usename, ''),
       coalesce(a.application_name, ''),
       coalesce(a.datname, ''),
       coalesce(a.state, ''),
       a.xact_start
from unnest(pg_catalog.pg_blocking_pids($1)) b (pid)
left join leat_core.activity() a on a.pid = b.pid
order by a.xact_start
limit 1`

// blockingTransaction describes the transaction that the session's command waits for, or returns "".
func (s *walSession) blockingTransaction(ctx context.Context) (string, error) {
	looking, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	rows, err := s.tail.cfg.Pool.Query(looking, blockingTransactionSQL, int64(s.conn.PID()))
	if err != nil {
		return "", err
	}
	holders, err := pgx.CollectRows(rows, pgx.RowToAddrOfStructByPos[eventstore.Holder])
	if err != nil || len(holders) == 0 {
		return "", err
	}
	return "the slot waits for the end of a transaction: " + holders[0].String(), nil
}
