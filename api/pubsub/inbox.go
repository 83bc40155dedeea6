package pubsub

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api/internal/apptx"
	"leat/api/internal/handled"
)

// InboxConfig configures an inbox.
type InboxConfig struct {
	// Table is the table for the ids of processed messages, with or without a schema.
	// Several consumers may share it. Default: leat_inbox.
	Table string
	// Consumer identifies the handler. Each handler of the same messages needs its own
	// name.
	Consumer string
	// ID returns the id by which a message is deduplicated, up to 1,000 bytes. Default: the UUID or, if there is none,
	// the key that Leat's other inboxes use: each channel's copy of a message is processed once, and so is each failure in
	// an error queue. A copy that was recalled with --again is processed once more, with any ID.
	ID func(msg *message.Message) (string, error)
}

// Inbox makes a handler's writes to a PostgreSQL database happen exactly once per message. It stores the message's id
// in the same transaction as those writes.
type Inbox struct {
	db     apptx.DB
	inbox  *apptx.Inbox
	idFunc func(*message.Message) (string, error)
}

// NewInbox returns an inbox in the database to which the handlers write. Call Create to create its table.
func NewInbox(pool *pgxpool.Pool, config InboxConfig) (*Inbox, error) {
	if pool == nil {
		return nil, errors.New("new inbox: there is no pool")
	}
	ids, err := apptx.NewInbox(config.Consumer, config.Table)
	if err != nil {
		return nil, err
	}
	return &Inbox{db: apptx.Pgx(pool), inbox: ids, idFunc: config.ID}, nil
}

// entryOf returns what the inbox records for a message.
func (b *Inbox) entryOf(msg *message.Message) (entry apptx.Entry, err error) {
	id := msg.UUID
	if b.idFunc != nil {
		if id, err = b.idFunc(msg); err != nil {
			return entry, fmt.Errorf("enter inbox: %w", err)
		}
	}
	received, ok := FromContext(msg.Context())
	entry = apptx.Entry{Keys: []string{id}}
	// A handler's context has only its own message, after those that it has named as causes.
	if messages := handled.In(msg.Context()); ok && len(messages) > 0 {
		entry.Message = messages[len(messages)-1]
	}
	own := received.MessageID.String()
	switch {
	case ok && b.idFunc == nil && (id == "" || id == own && !bytes.Contains(received.Headers, []byte(`"`+UUIDHeader+`"`))):
		entry = apptx.MessageEntry(apptx.MessageID, entry.Message)
	case ok && b.idFunc != nil && (id == own || id == received.OriginMessageID.String()):
		entry.Log = received.Log // without a kind, because a business key may equal the id by chance
	case ok && b.idFunc == nil:
		entry.Kind = apptx.BusinessKey
	case b.idFunc == nil && id == "":
		return entry, errors.New("enter inbox: the message has neither a UUID nor an id of Leat")
	}
	return entry, nil
}

// Create creates the table if it does not exist.
func (b *Inbox) Create(ctx context.Context) error {
	return b.inbox.Create(ctx, b.db)
}

// Handler returns a handler for Watermill's router. It calls handle with a transaction,
// which it commits afterwards. If the message was processed before, it does not call
// handle. An error rolls the transaction back.
func (b *Inbox) Handler(handle func(msg *message.Message, tx pgx.Tx) error) message.NoPublishHandlerFunc {
	return func(msg *message.Message) error {
		entry, err := b.entryOf(msg)
		if err == nil {
			_, err = apptx.Once(msg.Context(), b.inbox, b.db, entry, func(tx pgx.Tx) error { return handle(msg, tx) })
		}
		return err
	}
}

// EnterTx records the message in the caller's transaction. It reports whether this is the
// first time. If another transaction is recording the same message, EnterTx waits for its
// end.
func (b *Inbox) EnterTx(ctx context.Context, tx pgx.Tx, msg *message.Message) (first bool, err error) {
	entry, err := b.entryOf(msg)
	if err != nil {
		return false, err
	}
	return b.inbox.Enter(ctx, apptx.PgxQuery(tx), entry)
}

// Prune deletes this consumer's records of processed messages that are older than the given age, and returns how many
// it deleted. A pruned message would be processed again if redelivered, so the age must exceed that of each message
// that can still come back, which includes retries and dead letters. By default, a dead letter waits until an operator acts.
func (b *Inbox) Prune(ctx context.Context, age time.Duration) (int64, error) {
	return b.inbox.Prune(ctx, b.db, age)
}
