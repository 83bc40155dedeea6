package eventstore

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// contentDigests are the digests of an event's payload and headers; nil stands for null. The chain
// covers these digests instead of the payload and the headers. So a message may be erased, and
// the chain still proves everything else.
type contentDigests struct{ payload, headers []byte }

func contentDigestsOf(row [][]byte) (c contentDigests) {
	if payload := row[payloadColumn]; payload != nil {
		sum := sha256.Sum256(payload)
		c.payload = sum[:]
	}
	if headers := jsonbText(row[headersColumn]); headers != nil {
		sum := sha256.Sum256(headers)
		c.headers = sum[:]
	}
	return c
}

// jsonbText returns the text of a jsonb. Its binary form begins with the byte of a version.
func jsonbText(jsonb []byte) []byte {
	if len(jsonb) == 0 {
		return nil
	}
	return jsonb[1:]
}

// erasedMessages are erased messages, as the message.erased events describe them.
type erasedMessages map[domain.Position]erasedMessage

type erasedMessage struct {
	erasedEventPosition domain.Position // the message.erased event
	digests             contentDigests
}

// erasuresSQL reads the recorded payload and header digests of erased messages. It skips messages that existed only in
// archives, because their erasure recorded no digests.
const erasuresSQL = `-- eventstore.erasures
select i.id,
       e.position,
       decode(i.payload, 'hex'),
       decode(i.headers, 'hex')
from leat_core.rare_log('{message.erased}', $1) e
cross join lateral rows from (
    unnest(e.message_ids),
    jsonb_array_elements_text(e.data -> 'payloads'),
    jsonb_array_elements_text(e.data -> 'headers')) i (id, payload, headers)
where e.message_ids[1] <= $2
  and e.message_ids[cardinality(e.message_ids)] > $1
  and i.id > $1
  and i.id <= $2
  and i.payload is not null`

// readErasures returns the erased messages of a range of positions. No message of the range may
// be erased between this call and the read of the range.
func readErasures(ctx context.Context, tx pgx.Tx, after, to domain.Position) (erasedMessages, error) {
	rows, err := tx.Query(ctx, erasuresSQL, after, to)
	if err != nil {
		return nil, err
	}
	var (
		all = erasedMessages{}
		id  domain.Position
		one erasedMessage
	)
	_, err = pgx.ForEachRow(rows, []any{&id, &one.erasedEventPosition, &one.digests.payload, &one.digests.headers}, func() error {
		all[id] = one
		one = erasedMessage{}
		return nil
	})
	return all, err
}

// contentDigestsOf returns the digests of an event's payload and headers. For an erased message, they come from its
// message.erased event, and fault reports any content that has been written in their place.
func (all erasedMessages) contentDigestsOf(position domain.Position, row [][]byte) (c contentDigests, fault string) {
	gone, erased := all[position]
	if !erased {
		return contentDigestsOf(row), ""
	}
	if row[payloadColumn] != nil {
		fault = fmt.Sprintf("the message was erased by event %d, but it has a payload", gone.erasedEventPosition)
	} else if string(jsonbText(row[headersColumn])) != fmt.Sprintf(`{"leat-erased": %d}`, gone.erasedEventPosition) {
		fault = fmt.Sprintf("the message was erased by event %d, but it has other headers than leat-erased", gone.erasedEventPosition)
	}
	return gone.digests, fault
}
