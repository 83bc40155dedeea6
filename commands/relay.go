package commands

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Relay intervals and page size.
const (
	relayDiscoveryInterval = time.Second // interval for discovering relays, and for retrying one that fails
	relayPageSize          = 1000        // outbox rows relayed per transaction
	relayTimeout           = 30 * time.Second
)

// relayer moves the rows of all relays. Many relayers may run on one database. Only one of
// them works on a relay at a time, because it locks the relay's row.
//
// A relay reads rows by (transaction_id, offset), as Watermill's subscribers do, and only those that are older than the
// oldest running transaction of the database. So a long transaction delays it, unless the relay deletes the rows that
// it has moved, and needs no position. The transaction that publishes a row also stores the position.
//
// A table that was restored into another cluster has transaction ids of the old cluster. A relay notices this by the
// cluster's identifier, or because its position is ahead of all transactions. By its old position and the greatest
// offset that it has moved, it then finds the rows that are left (leat_core.place_relay).
type relayer struct {
	Pool   *pgxpool.Pool
	Logger *slog.Logger
}

const relaysSQL = `-- commands.relays
select r.name, r.every from leat.relays r`

// relayTask is a relay that this relayer runs.
type relayTask struct {
	name         string
	pollInterval time.Duration
}

var relaysTask = supervise.DeclareWork("relays", `exists (select from leat.relays)`)

// Run works until the context ends. While the database is unavailable, it tries again.
func (r *relayer) Run(ctx context.Context) error {
	supervise.Each(ctx, &supervise.Task{Name: relaysTask, Logger: r.Logger}, relayDiscoveryInterval, r.loadTasks, r.moveRows)
	return nil
}

func (r *relayer) loadTasks(ctx context.Context) ([]relayTask, error) {
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	rows, err := r.Pool.Query(ctx, relaysSQL)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (t relayTask, err error) {
		err = row.Scan(&t.name, &t.pollInterval)
		return t, err
	})
}

// moveRows moves the rows of one relay. When a page is rejected, it continues row by row, up to the offending row.
func (r *relayer) moveRows(ctx context.Context, t relayTask) {
	page := relayPageSize
	(&supervise.Task{Name: "relay " + t.name, Logger: r.Logger}).Repeat(ctx, func(ctx context.Context) (time.Duration, error) {
		more, err := r.relayNextPage(ctx, t, page)
		if err != nil && page > 1 && isRowError(err) {
			page = 1
			more, err = r.relayNextPage(ctx, t, page)
		}
		switch {
		case err == nil && more:
			page = min(2*page, relayPageSize)
			return 0, nil
		case err == nil:
			page = relayPageSize
			return t.pollInterval, nil
		case ctx.Err() == nil && !errors.As(err, new(rejectedRowError)):
			r.recordError(ctx, t, err)
		}
		return relayDiscoveryInterval, err
	})
}

// isRowError reports whether a step failed because of one of its rows.
func isRowError(err error) bool {
	return batch.Separable(err) && !errors.Is(err, &domain.Error{Code: domain.Busy})
}

// rejectedRowError says why the channel has rejected a row. leat_core.relay_step stores it under the relay's lock, because a
// later statement could bring it back after an operator has skipped the row.
type rejectedRowError string

func (e rejectedRowError) Error() string { return string(e) }

const relayStepSQL = `-- commands.relayStep
select s.more, s.restored, coalesce(s.failure, '') from leat_core.relay_step($1, $2) s`

// relayNextPage moves a page of rows. more says that there may be another page.
func (r *relayer) relayNextPage(ctx context.Context, t relayTask, page int) (more bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	var (
		restored bool
		failure  string
	)
	if err := stmt.QueryRow(ctx, r.Pool, relayStepSQL, []any{t.name, page}, &more, &restored, &failure); err != nil {
		return false, err
	}
	if restored {
		r.Logger.Warn("the table of a relay was restored into another cluster, or created again: "+
			"the relay finds the rows that it has not moved by their offsets", "relay", t.name)
	}
	if failure != "" {
		return false, rejectedRowError(failure)
	}
	return more, nil
}

const recordRelayErrorSQL = `-- commands.recordRelayError
update leat.relays r
set failure = $2, failed_at = clock_timestamp()
where r.name = $1 and r.failure is distinct from $2`

// recordError stores the error with the relay, where the API shows it.
func (r *relayer) recordError(ctx context.Context, t relayTask, failure error) {
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	text := strings.ReplaceAll(failure.Error(), "\x00", "\uFFFD")
	if _, err := r.Pool.Exec(ctx, recordRelayErrorSQL, t.name, text); err != nil && !eventstore.Unreachable(err) {
		r.Logger.Warn("store the failure of a relay", "relay", t.name, "error", err)
	}
}
