// Package pgtx publishes and cancels messages inside the application's own PostgreSQL transaction, so that these
// actions commit or roll back with the application's data. The transaction runs either in the broker's database, with
// the role leat_publisher to publish or leat_operator to cancel, or in a database with an outbox (leat outbox sql). There,
// a publish returns the id 0, and a cancel fails.
//
// It also has the Adapter through which inboxes and projectors use database/sql and ORMs.
package pgtx

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/base64"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/apptx"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
)

// Publish stores a message as part of a pgx transaction, and returns its id. The client makes no request: it only
// supplies its name, and the default causes from ctx for a message without CausedBy, as it does for its own publishes.
//
// If the broker rejects the message, Publish returns the driver's error, with one of Leat's SQLSTATEs, and the
// transaction is aborted.
func Publish(ctx context.Context, leat *client.Client, tx pgx.Tx, channel string, message api.Message) (domain.MessageID, error) {
	defer apptx.Watch(ctx).Stop()
	return publish(ctx, leat, channel, message, func(args ...any) pgx.Row { return tx.QueryRow(ctx, publishSQL, args...) })
}

// PublishSQL is Publish for a transaction of database/sql, with any PostgreSQL driver.
func PublishSQL(ctx context.Context, leat *client.Client, tx *sql.Tx, channel string, message api.Message) (domain.MessageID, error) {
	defer apptx.Watch(ctx).Stop()
	return publish(ctx, leat, channel, message, func(args ...any) pgx.Row { return tx.QueryRowContext(ctx, publishSQL, args...) })
}

// PublishIn is Publish for the transaction of an ORM. With GORM, pass tx.Statement.ConnPool.
func PublishIn(ctx context.Context, leat *client.Client, tx Tx, channel string, message api.Message) (domain.MessageID, error) {
	query, err := apptx.SQLQuery(tx)
	if err != nil {
		return 0, fmt.Errorf("publish to %s: %w", channel, err)
	}
	return publish(ctx, leat, channel, message, func(args ...any) pgx.Row { return query.Row(ctx, publishSQL, args...) })
}

// Cancel removes the ready, delayed and held messages of a routing key in a transaction of pgx, and returns their number. A
// Publish after it replaces them, unless it repeats the DedupID of one: then it stores nothing. The transaction
// has to be read committed, and needs the right to call leat.cancel.
func Cancel(ctx context.Context, tx pgx.Tx, queue, key string) (int64, error) {
	defer apptx.Watch(ctx).Stop()
	return scanCancelCount(queue, tx.QueryRow(ctx, cancelSQL, queue, key))
}

// CancelSQL is Cancel for a transaction of database/sql.
func CancelSQL(ctx context.Context, tx *sql.Tx, queue, key string) (int64, error) {
	defer apptx.Watch(ctx).Stop()
	return scanCancelCount(queue, tx.QueryRowContext(ctx, cancelSQL, queue, key))
}

// CancelIn is Cancel for the transaction of an ORM.
func CancelIn(ctx context.Context, tx Tx, queue, key string) (int64, error) {
	query, err := apptx.SQLQuery(tx)
	if err != nil {
		return 0, fmt.Errorf("cancel in %s: %w", queue, err)
	}
	return scanCancelCount(queue, query.Row(ctx, cancelSQL, queue, key))
}

const cancelSQL = `-- pgtx.cancel
select leat.cancel($1::text, $2::text)`

func scanCancelCount(queue string, row pgx.Row) (count int64, err error) {
	if err := row.Scan(&count); err != nil {
		return 0, fmt.Errorf("cancel in %s: %w", queue, err)
	}
	return count, nil
}

// All parameters are text, which every driver can send. "" stands for null. leat.publish takes the client's name from a
// setting.
const publishSQL = `-- pgtx.publish
select leat.publish($1::text, decode($2::text, 'base64'), $3::text, $4::text::jsonb, $5::text, $6::text::smallint,
    coalesce(nullif($7::text, '')::timestamptz, clock_timestamp() + nullif($8::text, '')::interval),
    coalesce(nullif($9::text, '')::timestamptz, clock_timestamp() + nullif($10::text, '')::interval),
    nullif($11::text, ''), string_to_array(nullif($12::text, ''), ',')::bigint[])
from set_config('leat.client', $13::text, true)`

func publish(ctx context.Context, leat *client.Client, channel string, m api.Message, query func(args ...any) pgx.Row) (domain.MessageID, error) {
	if err := checkSupportedFields(&m); err != nil {
		return 0, fmt.Errorf("publish to %s: %w", channel, err)
	}
	if len(m.Payload) == 0 {
		m.Payload = nil
	}
	payload, contentType, err := spec.Payload(m.Payload, m.PayloadBase64, m.ContentType)
	if err != nil {
		return 0, fmt.Errorf("publish to %s: %w", channel, err)
	}
	handled.Cause(ctx, &m, leat.Causes(ctx))
	leat.AddTrace(ctx, &m)
	var id int64
	err = query(channel, base64.StdEncoding.EncodeToString(payload), m.RoutingKey, cmp.Or(string(m.Headers), "{}"),
		cmp.Or(contentType, api.ContentJSON), fmt.Sprint(m.Priority), formatTime(m.DeliverAt), formatInterval(m.Delay), formatTime(m.ExpiresAt),
		formatInterval(m.TTL), m.DedupID, api.FormatCauses(m.CausedBy), leat.Name()).Scan(&id)
	if err != nil {
		return 0, fmt.Errorf("publish to %s: %w", channel, err)
	}
	return domain.MessageID(id), nil
}

// checkSupportedFields rejects a message that the SQL publish statement cannot express. The database does all other validation.
func checkSupportedFields(m *api.Message) error {
	switch {
	case len(m.Payload) > 0 && !wire.Valid(m.Payload):
		return errors.New("the Payload is not JSON: put other bytes in PayloadBase64")
	case m.Delay != 0 && m.DeliverAt != nil, m.TTL != 0 && m.ExpiresAt != nil:
		return errors.New("the message has both a duration and a time for its delay, or for its expiry")
	case m.Delay < 0 || m.TTL < 0:
		return errors.New("the Delay and the TTL must not be negative")
	case m.ExpectedVersion != nil:
		return errors.New("an ExpectedVersion needs the SQL function leat.append_message")
	}
	return nil
}

func formatTime(t *time.Time) string {
	if t == nil {
		return ""
	}
	return t.UTC().Format(time.RFC3339Nano)
}

func formatInterval(d api.Duration) string {
	if d == 0 {
		return ""
	}
	return fmt.Sprintf("%.6f seconds", time.Duration(d).Seconds())
}
