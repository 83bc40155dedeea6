package queries

import (
	"bytes"
	"context"
	"encoding/json"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/forwarding"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

const forwardingsSQL = `-- queries.forwardings
select f.id,
       q.id,
       s.id,
       coalesce(s.dead_letter_key, ''),
       s.name,
       f.parent,
       f.cause ->> 'reason',
       coalesce(f.cause ->> 'detail', ''),
       coalesce(f.cause ->> 'errorClass', ''),
       f.died_at
from (select c.id from leat.channels c where c.name = $1 and c.deleted_at is null offset 0) q
cross join lateral leat_core.forwards(q.id, $2, queued => $3) f
cross join lateral (select c.id, c.name, c.dead_letter_key from leat.channels c where c.id = f.source offset 0) s`

// fillForwardings sets ForwardedFrom in a page of a queue's messages, which are in the order of their IDs, or in one message. Each forwarded
// copy has the header leat-deaths, so most queues need no search of the log.
func fillForwardings(ctx context.Context, db stmt.Batcher, queue string, page ...*Message) error {
	var ids []int64
	byID := map[domain.MessageID]*Message{}
	for _, m := range page {
		if m.ID != m.OriginID && bytes.Contains(m.Headers, []byte(`"leat-deaths"`)) {
			ids = append(ids, int64(m.ID))
			byID[m.ID] = m
		}
	}
	if ids == nil {
		return nil
	}
	queued := record.IsQueued(page[0])
	var copies []*Message
	forwards, err := stmt.WithGenericPlan(ctx, db, func(row pgx.CollectableRow) (f forwarding.Forward, err error) {
		var id domain.MessageID
		var from Forwarding
		err = row.Scan(&id, &f.To.ID, &f.From.ID, &f.Key, &from.Channel, &from.MessageID, &from.Reason, &from.Detail, &from.ErrorClass, &from.DiedAt)
		if err != nil {
			return f, err
		}
		m := byID[id]
		m.ForwardedFrom = &from
		copies = append(copies, m)
		f.To.Name = queue
		f.From.Name = from.Channel
		f.Earlier.Name = earlierQueue(m.Headers)
		f.Reason = from.Reason
		f.Expires = record.WaitsWithTTL(m)
		return f, nil
	}, forwardingsSQL, queue, ids, queued)
	if err != nil || !queued || len(forwards) == 0 {
		return err
	}
	rules, err := forwarding.ReadRules(ctx, db, forwards)
	for i, m := range copies {
		m.ForwardedFrom.Outcome = rules.Judge(&forwards[i])
	}
	return err
}

// earlierQueue returns the queue in which a message died before its last death, or "".
func earlierQueue(headers json.RawMessage) string {
	var history struct {
		Deaths []struct {
			Queue string `json:"queue"`
		} `json:"leat-deaths"`
	}
	if json.Unmarshal(headers, &history) != nil || len(history.Deaths) < 2 {
		return ""
	}
	return history.Deaths[1].Queue
}
