package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
	"leat/eventstore/supervise"
)

// Status is the state of an outbox.
type Status struct {
	Name          string      `json:"name"` // "" until a batch has been stamped
	Waiting       int64       `json:"waiting"`
	OldestSeconds api.Seconds `json:"oldestSeconds"` // age of the oldest waiting row
	Forwarded     int64       `json:"forwarded"`
	Expired       int64       `json:"expired"`
	Duplicates    int64       `json:"duplicates"`          // forwarded rows whose dedup ID the broker knew
	Unroutable    int64       `json:"unroutable"`          // forwarded rows that no link has taken
	Failing       bool        `json:"failing"`             // the last attempt of a forwarder has failed, and not because of a row
	LastError     string      `json:"lastError,omitempty"` // that of a forwarder, even if it has recovered, or else a later one of Refused
	LastErrorAt   *time.Time  `json:"lastErrorAt,omitempty"`
	Refused       []Refused   `json:"refused"`

	SetAside              int64         `json:"setAside"`
	SetAsideRows          []SetAsideRow `json:"setAsideRows"`                    // the first listedRows
	OldestSetAsideSeconds api.Seconds   `json:"oldestSetAsideSeconds,omitempty"` // since the call of the oldest one
}

const listedRows = 100

// Refused is a row that holds back its channel.
type Refused struct {
	Row       int64     `json:"row"`
	Channel   string    `json:"channel"`
	Error     string    `json:"error"`
	Attempts  int       `json:"attempts"`
	RefusedAt time.Time `json:"refusedAt"`
	RetryAt   time.Time `json:"retryAt"`
}

const statusSQL = `-- outbox.status
select w.count, coalesce(extract(epoch from clock_timestamp() - w.oldest), 0)::float8, s.failing is true, coalesce(s.error, ''), s.failed_at
from (select count(*), min(o.created_at) as oldest from leat.outbox o) w
left join leat.outbox_state s on true`

const refusedRowsSQL = `-- outbox.refusedRows
select r.id, r.channel, r.error, r.attempts, r.refused_at, r.retry_at
from leat.outbox_refusals r
join leat.outbox o using (channel, id)
order by r.id`

func refusedRows(ctx context.Context, tx pgx.Tx) ([]Refused, error) {
	rows, _ := tx.Query(ctx, refusedRowsSQL) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowToStructByPos[Refused])
}

// ReadStatus returns the state of the outbox in a database. It needs no broker.
func ReadStatus(ctx context.Context, url string) (Status, error) {
	conn, err := connectURL(ctx, url)
	if err != nil {
		return Status{}, err
	}
	defer conn.Close(ctx)
	return readStatus(ctx, conn)
}

func readStatus(ctx context.Context, conn *pgx.Conn) (s Status, err error) {
	err = pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		p, err := readProgress(ctx, tx)
		if err != nil {
			return err
		}
		s.Name, s.Forwarded, s.Expired = p.name, p.last.Forwarded, p.expired
		if s.Refused, err = refusedRows(ctx, tx); err != nil {
			return err
		}
		if s.SetAside, s.SetAsideRows, err = readSetAside(ctx, tx, listedRows); err != nil {
			return err
		}
		if s.SetAside > 0 {
			if err := tx.QueryRow(ctx, oldestSetAsideSQL).Scan(&s.OldestSetAsideSeconds); err != nil {
				return err
			}
		}
		if s.Duplicates, s.Unroutable, err = readCounts(ctx, tx); err != nil {
			return err
		}
		return tx.QueryRow(ctx, statusSQL).Scan(&s.Waiting, &s.OldestSeconds, &s.Failing, &s.LastError, &s.LastErrorAt)
	})
	if err != nil {
		return s, fmt.Errorf("read the outbox: %w", err)
	}
	for _, r := range s.Refused {
		if !s.Failing && (s.LastErrorAt == nil || r.RefusedAt.After(*s.LastErrorAt)) {
			s.LastError, s.LastErrorAt = r.Error, &r.RefusedAt
		}
	}
	return s, nil
}

// Skipped says what Skip has deleted.
type Skipped struct {
	Channel string `json:"channel"`
	Deleted int64  `json:"deleted"`
}

var (
	// ErrNotRefused says that a row is not one that the broker has refused, or has left the outbox.
	ErrNotRefused = errors.New("the outbox has no such row that is refused or set aside")
	errInFlight   = errors.New("a forwarder has sent the row again, and only a running one can learn whether it has arrived: try again later")
)

// skipWait is how long Skip waits for the outcome of a retry.
const skipWait = 5 * time.Second

const skipSQL = `-- outbox.skip
delete from leat.outbox o where o.channel = $1 and (o.id = $2 or $3)`

// Skip deletes a row that the broker has refused, or with all, each waiting row of its channel. None of them has been stored.
// It also deletes a row that is set aside, or with all, each such row of its channel.
func Skip(ctx context.Context, url string, id int64, all bool) (s Skipped, err error) {
	conn, err := connectURL(ctx, url)
	if err != nil {
		return s, err
	}
	defer conn.Close(ctx)
	for deadline := time.Now().Add(skipWait); ; {
		if s, err = trySkip(ctx, conn, id, all); err == nil {
			return s, nil
		}
		if !errors.Is(err, errInFlight) || time.Now().After(deadline) || !supervise.Sleep(ctx, pollInterval) {
			return Skipped{}, fmt.Errorf("skip row %d: %w", id, err)
		}
	}
}

func trySkip(ctx context.Context, conn *pgx.Conn, id int64, all bool) (s Skipped, err error) {
	err = locked(ctx, conn, func(tx pgx.Tx) error {
		refused, err := refusedRows(ctx, tx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(refused, func(r Refused) bool { return r.Row == id })
		if i < 0 {
			s, err = skipSetAside(ctx, tx, id, all)
			return err
		}
		s.Channel = refused[i].Channel
		p, err := readProgress(ctx, tx)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(p.parts, func(pending part) bool { return pending.Channel == s.Channel }) {
			return errInFlight
		}
		deleted, err := tx.Exec(ctx, skipSQL, s.Channel, id, all)
		s.Deleted = deleted.RowsAffected()
		return err
	})
	return s, err
}
