package commands

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// Declared says how a channel was declared.
type Declared struct {
	Name string
	Kind string // Queue, Stream or Exchange
	Type string // exchange type
	AMQP json.RawMessage
	// Orphan says that the queue belongs to a connection to a broker that does not run any more.
	Orphan bool
	ID     domain.ChannelID
}

const channelDeclarationSQL = `-- commands.channelDeclaration
select c.id, c.kind, case when c.kind = 'exchange' then c.mode else '' end, c.amqp,
    coalesce(c.amqp ->> 'owner' <> $2 and leat_core.broker_is_dead(c.amqp ->> 'owner'), false)
from leat.channels c
where c.name = $1 and c.deleted_at is null`

// Declared looks up a channel.
func (b Broker) Declared(ctx context.Context, name string) (d Declared, err error) {
	d.Name = name
	err = stmt.QueryRow(ctx, b.env.Pool, channelDeclarationSQL, []any{name, b.env.Notifier.Broker()}, &d.ID, &d.Kind, &d.Type, &d.AMQP, &d.Orphan)
	if errors.Is(err, pgx.ErrNoRows) {
		err = core.ChannelNotFound(name)
	}
	return d, err
}

const hasExpiredMessagesSQL = `-- commands.hasExpiredMessages
select exists (
    select from leat.queue_runs r
    where r.expires_at is not null and r.state <= ` + stmt.Delayed + ` and r.expires_at <= now() and r.channel_id = $1)
    and exists (select from leat.channels c where c.id = $1 and (c.dead_letter_expired or $2))`

// Expiring reports whether a queue has expired messages that the background sweeper has yet to dead-letter. If the
// parameter dropped is true, expired messages that will be dropped instead count too.
func (b Broker) Expiring(ctx context.Context, queue domain.ChannelID, dropped bool) (expiring bool, err error) {
	err = stmt.QueryRow(ctx, b.env.Pool, hasExpiredMessagesSQL, []any{queue, dropped}, &expiring)
	return expiring, err
}
