package publish

import (
	"cmp"
	"encoding/json"

	"leat/commands/internal/deliver"
	"leat/eventstore/domain"
)

// maxDirectDeliveryBytes limits the payload bytes of a direct delivery, because they are copied in memory.
const maxDirectDeliveryBytes = 256 << 10

// reserveConsumer looks for a waiting consumer to deliver these messages to directly. If blocking is true, it may wait briefly
// for one (see Deliverer.Reserve).
func (x *batchWrite) reserveConsumer(consumers *deliver.Deliverer, blocking bool) {
	ch := x.jobs[0].channel
	weight := 0
	for _, job := range x.jobs {
		weight += job.approxBytes
	}
	if c := x.columns; weight <= maxDirectDeliveryBytes && c.delays == nil && (c.singleTarget != 0 || !ch.Linked && !ch.KeysBounded) {
		x.reservation = consumers.Reserve(cmp.Or(c.singleTarget, ch.ID), len(c.keys), blocking)
	}
}

// assignDirectDelivery assigns the messages to the reserved consumer, if the write has leased them. Their payloads come from memory.
func (x *batchWrite) assignDirectDelivery() {
	c, w := x.columns, &x.result
	if x.reservation == nil || !w.directDelivery.Valid {
		return
	}
	deliveries := make([]deliver.Delivery, len(w.ids))
	for i, origin := range w.ids {
		id := domain.MessageID(cmp.Or(getCell(w.copyIDs, i), origin))
		headers := getCell(w.headers, i)
		if headers == nil {
			headers = json.RawMessage(`{}`)
		}
		deliveries[i] = deliver.Delivery{
			Receipt:   domain.Receipt{Delivery: domain.Position(w.directDelivery.Int64), Message: id},
			MessageID: id, OriginMessageID: domain.MessageID(origin),
			Channel: x.reservation.Queue(), PublishedTo: x.jobs[0].channel.Name, RoutingKey: c.keys[i],
			Payload:     append([]byte{}, c.payloads[i]...), // copied, because the publisher may reuse its buffer
			ContentType: cmp.Or(getCell(c.contentTypes, i).String, JSON), Headers: headers,
			Priority: int(w.priority.Int16), Attempt: 1, PublishedAt: w.deliveredAt.Time, LeaseUntil: w.leaseUntil.Time,
			CausedBy: getCell(c.causes, i),
		}
	}
	x.reservation.Assign(deliveries)
}
