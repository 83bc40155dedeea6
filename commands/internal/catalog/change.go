// Package catalog declares, alters and deletes channels, links, schedules, relays, mirrors, users
// and tokens.
//
// Every change is validated here, decided under its locks by leat_core.change_catalog, and written
// by the projection in projections/catalog/catalog.sql.
package catalog

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/policy"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Host is what the catalog needs from its broker.
type Host struct {
	*core.Env
	// Outdate drops what the broker has cached of a channel, or of all channels for "".
	Outdate func(channel string)
	// Deleted wakes the consumers of a channel that may be gone.
	Deleted func(channel string)
	// CheckMessage validates the message of a schedule for its channel, and returns the database's time.
	CheckMessage func(ctx context.Context, db stmt.Querier, f *check.Faults, spec ScheduleSpec) (time.Time, error)
}

// Declarations changes the catalog: channels, links, schedules, relays, mirrors and users. commands.Broker embeds it.
// Each call is one durable transaction, except within Together. Change makes several changes with preconditions.
type Declarations struct {
	host *Host
	db   stmt.Querier
}

// New returns the Declarations of a broker.
func New(host *Host) Declarations { return Declarations{host, host.Pool} }

// InTx returns Declarations that run in tx. A failed call rolls back only its own changes.
func InTx(d Declarations, tx pgx.Tx) Declarations {
	return Declarations{d.host, stmt.Savepoints{Tx: tx}}
}

const lockTopologySQL = `-- commands.lockTopology
select leat_core.lock_topology()
from set_config('lock_timeout', '10s', true)`

// Together runs f in one transaction that holds the topology lock. If d is already bound to a transaction (see InTx),
// it uses a savepoint in that one.
func Together(ctx context.Context, d Declarations, f func(tx pgx.Tx, d Declarations) error) error {
	leave, err := d.host.Enter()
	if err != nil {
		return err
	}
	defer leave()
	defer d.host.Outdate("")
	var db interface {
		Begin(ctx context.Context) (pgx.Tx, error)
	} = d.host.Pool
	if outer, ok := d.db.(pgx.Tx); ok {
		db = outer
	}
	return eventstore.FromPg(pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		if err := stmt.QueryRow(ctx, tx, lockTopologySQL, nil); err != nil {
			return err
		}
		return f(tx, InTx(d, tx))
	}))
}

// Change is one step of a catalog command, such as DeclareChannel or DeleteLink.
type Change interface {
	// encode validates the change.
	encode(f *check.Faults) changeRequest
}

// changeRequest is a change as leat_core.change_catalog takes it.
type changeRequest map[string]any

func (r changeRequest) encode(*check.Faults) changeRequest { return r }

// Changed is the result of a Change.
type Changed struct {
	Created  bool    // the declaration created a new object
	Messages int64   // messages deleted with the channel, or dropped by its new limit or retention
	Channel  Channel // set by DeclareChannel and AlterChannel
	Link     Link    // set by DeclareLink, AlterLink and DeleteLink
	Warning  string  // set by an AlterChannel that switches circuits off while some are open, or versions a trimmed stream

	position             domain.Position
	userOrTokenCreatedAt time.Time
	expiresAt            *time.Time
}

// scanTargets returns the scan destinations for changeSQL. Columns that do not apply to the change are skipped.
func (r *Changed) scanTargets(change Change) []any {
	channel := channelScanTargets(&r.Channel)
	link := linkScanTargets(&r.Link)
	switch change.(type) {
	case DeclareChannel, AlterChannel:
		clear(link)
	case DeclareLink, AlterLink, DeleteLink:
		clear(channel)
	default:
		clear(link)
		clear(channel)
	}
	return slices.Concat([]any{&r.Created, &r.Messages, &r.Warning, &r.position, &r.userOrTokenCreatedAt, &r.expiresAt}, channel, link)
}

const changeSQL = `-- commands.change
select d.created, d.messages, d.warning, coalesce(d.position, 0), coalesce(d.created_at, 'epoch'), d.expires_at,
    ` + channelColumns + `,
    ` + linkColumns + `
from leat_core.change_catalog($1::jsonb, nullif($2, '')) d
cross join lateral (select (d.channel).*) c
cross join lateral (select (d.link).*) l`

// Change makes the changes in order, in one durable transaction, and returns a result for each. If
// one is refused or its precondition fails, none is made.
func (d Declarations) Change(ctx context.Context, actor string, changes ...Change) ([]Changed, error) {
	return d.applyChanges(ctx, &check.Faults{}, actor, changes...)
}

// applyChanges validates the changes, and applies them in order in one transaction. f holds any validation errors that the
// caller has already collected.
func (d Declarations) applyChanges(ctx context.Context, f *check.Faults, actor string, changes ...Change) ([]Changed, error) {
	f.Label("actor", actor)
	requests := make([]changeRequest, len(changes))
	for i, change := range changes {
		requests[i] = change.encode(f)
	}
	if err := f.Err(); err != nil {
		return nil, err
	}
	list, err := json.Marshal(requests)
	if err != nil {
		return nil, fmt.Errorf("encode catalog changes: %w", err)
	}
	if _, inTx := d.db.(pgx.Tx); !inTx {
		leave, err := d.host.Enter()
		if err != nil {
			return nil, err
		}
		defer leave()
	}
	results := make([]Changed, len(changes))
	defer d.notifyLocalBroker(changes, results) // even after an error, because the changes may have committed
	err = stmt.Run(ctx, d.db, stmt.Statement{SQL: changeSQL, Args: []any{string(list), actor}, Read: func(rows pgx.Rows) error {
		defer rows.Close()
		for i := 0; rows.Next(); i++ {
			if err := rows.Scan(results[i].scanTargets(changes[i])...); err != nil {
				return err
			}
		}
		return rows.Err()
	}})
	if err != nil {
		return nil, withAPIFieldName(err)
	}
	return results, nil
}

// notifyLocalBroker tells this broker what has changed. Other brokers find out from the database.
func (d Declarations) notifyLocalBroker(changes []Change, results []Changed) {
	for i, change := range changes {
		switch c := change.(type) {
		case AlterChannel:
			d.host.Outdate(c.Name)
		case DeleteChannel:
			d.host.Outdate(c.Name)
			d.host.Deleted(c.Name)
		case DeclareLink, AlterLink, DeleteLink:
			if source := results[i].Link.Source; source != "" {
				d.host.Outdate(source)
			}
		}
	}
}

// firstResult returns the result of a command's first change.
func firstResult(results []Changed, err error) (Changed, error) {
	if err != nil {
		return Changed{}, err
	}
	return results[0], nil
}

// withAPIFieldName replaces the column name in an error with the API field name.
func withAPIFieldName(err error) error {
	if e, ok := errors.AsType[*domain.Error](err); ok {
		e.Field, e.Message = cmp.Or(policy.FieldOf[e.Field], e.Field), conflictMessage(e)
	}
	return err
}

// objectChange is a change to an existing object that needs no further validation, such as a deletion.
type objectChange struct {
	op           string // a verb and a noun, such as delete_user
	name         string
	notFoundCode domain.Code // error code to return if the name is not even valid
	offsetToSkip int64       // the offset to skip, for SkipRelay and SkipMirror
}

func (c objectChange) encode(f *check.Faults) changeRequest {
	if len(c.name) > check.MaxLabel || !check.Storable(c.name) {
		_, noun, _ := strings.Cut(c.op, "_")
		f.Add(c.notFoundCode, -1, "", "There is no %s %.300q.", noun, c.name)
	}
	return changeRequest{"op": c.op, "name": c.name, "offset": c.offsetToSkip}
}

// nullIfZero returns nil for the zero value, which SQL reads as null.
func nullIfZero[T comparable](value T) *T {
	var zero T
	if value == zero {
		return nil
	}
	return &value
}

// intervalOrNull returns a duration as SQL reads it, or nil for 0.
func intervalOrNull(d time.Duration) *string {
	if d == 0 {
		return nil
	}
	return new(fmt.Sprintf("%.6f seconds", d.Seconds()))
}

// rawJSONOrNull wraps raw JSON for a request. Empty input becomes null.
func rawJSONOrNull(raw []byte) json.RawMessage {
	if len(raw) == 0 {
		return nil
	}
	return raw
}

// NoteConfiguration records that a configuration was applied. data holds the configuration and the state needed to diff
// later ones against it.
func (d Declarations) NoteConfiguration(ctx context.Context, actor string, data []byte) (at domain.Position, err error) {
	if tx, ok := d.db.(stmt.Savepoints); ok {
		d.db = tx.Tx // appended outside a savepoint, so that eventstore.Store.Transactions can group the changes with this event
	}
	r, err := firstResult(d.Change(ctx, actor, changeRequest{"op": "note_configuration", "data": rawJSONOrNull(data)}))
	return r.position, err
}

// conflictMessage returns the error message for a channel that exists with a different setting, using the API's field name
// and value format. Other errors keep their message.
func conflictMessage(e *domain.Error) string {
	pg, ok := errors.AsType[*pgconn.PgError](e.Cause)
	var (
		name         string
		have, wanted json.RawMessage
	)
	if !ok || e.Code != domain.ChannelConflict || json.Unmarshal([]byte(pg.Detail), &[]any{&name, &have, &wanted}) != nil {
		return e.Message
	}
	for _, field := range spec.PolicyFields() {
		if field.Column != pg.ColumnName {
			continue
		}
		isDuration := reflect.TypeFor[spec.PolicyPatch]().FieldByIndex(field.Index).Type == reflect.TypeFor[*spec.Duration]()
		text := func(value json.RawMessage) string {
			if d, err := time.ParseDuration(string(value) + "s"); err == nil && isDuration {
				return spec.Duration(d).String()
			}
			if len(value) == 0 || string(value) == "null" {
				return `""`
			}
			return string(value)
		}
		return fmt.Sprintf("Channel %s exists with %s %s, not %s. Alter the channel, or leave the setting out.", name, field.Path, text(have), text(wanted))
	}
	return e.Message
}
