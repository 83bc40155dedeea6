package outbox

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

const (
	pollInterval = 25 * time.Millisecond  // between two looks for rows, while the doorbell is off
	quietPeriod  = 250 * time.Millisecond // without new rows, after which the doorbell is switched on
	idleInterval = time.Second            // between two looks for rows, while the doorbell is on
	maxIdle      = 10 * time.Second       // after which a forwarder attends to what one that is gone has left behind
)

// doorbell wakes an idle forwarder. PostgreSQL commits the transactions that notify one at a time, so leat.publish notifies
// only while a forwarder holds an advisory lock, and otherwise shares that lock until it commits. A forwarder that has got the
// lock therefore sees every row, or hears of it. While rows keep coming, it polls instead.
type doorbell struct {
	conn      *pgx.Conn
	usable    bool
	held      bool // this session has the lock
	lastRowAt time.Time
}

// A transaction that has notified cannot be prepared.
const preparesSQL = `-- outbox.prepares
select current_setting('max_prepared_transactions') <> '0'`

const listenSQL = `-- outbox.listen
listen leat_outbox`

// newDoorbell listens, unless the connection goes through a transaction pooler, or the server allows two-phase commits.
func newDoorbell(ctx context.Context, database *pgsession.Config, conn *pgx.Conn) (*doorbell, error) {
	keeps, err := database.KeepsSession(ctx, conn)
	if err != nil {
		return nil, err
	}
	var prepares bool
	if err := conn.QueryRow(ctx, preparesSQL).Scan(&prepares); err != nil {
		return nil, err
	}
	d := &doorbell{conn: conn, usable: keeps && !prepares}
	if d.usable {
		_, err = conn.Exec(ctx, listenSQL)
	}
	return d, err
}

const doorbellLock = `'leat.outbox'::regclass::oid::integer, 0`

// switchOnSQL returns own if it has got the lock, other if another forwarder has it, and otherwise off, because a transaction
// that has published is still open. The timeout frees the lock of a forwarder that freezes.
const switchOnSQL = `-- outbox.switchOn
select case
    when pg_try_advisory_lock(` + doorbellLock + `) then case when set_config('idle_session_timeout', '15s', false) <> '' then 'own' end
    when pg_try_advisory_xact_lock_shared(` + doorbellLock + `) then 'off'
    else 'other'
    end`

// switchOn reports whether publishers will notify from now on.
func (d *doorbell) switchOn(ctx context.Context) (bool, error) {
	if d.held || !d.usable || time.Since(d.lastRowAt) < quietPeriod {
		return d.held, nil
	}
	for d.rings(ctx, 0) { // forget what has rung before
		continue
	}
	var state string
	err := d.conn.QueryRow(ctx, switchOnSQL).Scan(&state)
	d.held = state == "own"
	return state != "off", err
}

const switchOffSQL = `-- outbox.switchOff
select pg_advisory_unlock_all(), set_config('idle_session_timeout', '0', false)`

func (d *doorbell) switchOff(ctx context.Context) (err error) {
	if d.held {
		d.held = false
		_, err = d.conn.Exec(ctx, switchOffSQL)
	}
	return err
}

// rings waits for a notification. If the connection has failed, the next statement says so.
func (d *doorbell) rings(ctx context.Context, wait time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	_, err := d.conn.WaitForNotification(ctx)
	return err == nil
}

// await returns when the backlog has rows to send, and at the latest after about maxIdle.
func (d *doorbell) await(ctx context.Context, b *backlog) error {
	for began := time.Now(); b.untilDue() > 0 && time.Since(began) < maxIdle; {
		on, err := d.switchOn(ctx)
		if err != nil {
			return fmt.Errorf("wait for rows: %w", err)
		}
		arrived, err := b.discover(ctx, d.conn)
		if err != nil {
			return err
		}
		if !arrived && on {
			arrived = d.rings(ctx, b.untilDue())
		} else if wait := b.untilDue(); wait > 0 && !on {
			supervise.Sleep(ctx, min(wait, pollInterval))
		}
		if arrived {
			d.lastRowAt = time.Now()
			if err := d.switchOff(ctx); err != nil {
				return fmt.Errorf("wait for rows: %w", err)
			}
		}
	}
	return d.switchOff(ctx)
}
