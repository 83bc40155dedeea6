package queries

import (
	"bytes"
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// Forwarding describes the dead letter of which a message is the forwarded copy.
//
// Fields:
//
//	Channel    string               // the queue in which it died
//	MessageID  eventstore.MessageID // its ID in that queue
//	Reason     string
//	Detail     string // reason that the last consumer gave
//	ErrorClass string // error class that the last consumer gave
//	DiedAt     time.Time
type Forwarding = record.Forwarding

const forwardingsSQL = `-- queries.forwardings
select f.id,
       (select c.name from leat.channels c where c.id = f.source),
       f.parent,
       f.cause ->> 'reason',
       coalesce(f.cause ->> 'detail', ''),
       coalesce(f.cause ->> 'errorClass', ''),
       f.died_at
from leat_core.forwards((select c.id from leat.channels c where c.name = $1 and c.deleted_at is null), $2) f`

// fillForwardings sets ForwardedFrom in a page of a queue's messages, which are in the order of their IDs. Each forwarded
// copy has the header leat-deaths, so most queues need no search of the log.
func fillForwardings(ctx context.Context, tx stmt.Querier, queue string, page ...*Message) error {
	var ids []int64
	byID := map[eventstore.MessageID]*Message{}
	for _, m := range page {
		if m.ID != m.OriginID && bytes.Contains(m.Headers, []byte(`"leat-deaths"`)) {
			ids = append(ids, int64(m.ID))
			byID[m.ID] = m
		}
	}
	if ids == nil {
		return nil
	}
	type row struct {
		ID eventstore.MessageID
		Forwarding
	}
	found, err := stmt.Collect(ctx, tx, pgx.RowToStructByPos[row], forwardingsSQL, queue, ids)
	for _, r := range found {
		byID[r.ID].ForwardedFrom = &r.Forwarding
	}
	return err
}
