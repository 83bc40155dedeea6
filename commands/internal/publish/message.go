package publish

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/eventstore/domain"
)

// JSON is the default content type.
const JSON = "application/json"

// Message is a message to publish. Delay and DeliverAt exclude each other, and so do TTL
// and ExpiresAt. A message must not expire before it is due.
//
// These rules apply to its causes (CausedBy):
//
//   - Leat sorts the IDs of causes and removes repeats. Copies, redrives, republished messages and corrections carry the causes of the
//     original.
//   - An ID that the log has not reached yet is refused, so a cause is always older than its effect. Leat does not look up
//     the others, because retention may have dropped the message. An ID without a message appears in no flow.
//   - A user with limited permissions needs the right read or consume on the channel of each cause. Leat does look those up,
//     and refuses the whole request if a cause is foreign or was never a message. Over AMQP, it stores the message without
//     those causes instead. A cause that has left the log needs no right.
//   - Within the dedup window, a duplicate may name other causes, and those of the first message stay. After it, a DedupID
//     goes on holding for the causes of the first message (projections/publish/dedup_lasting.sql).
type Message struct {
	RoutingKey  string          // 0 to 255 bytes: the key of FIFO order, links and filters
	Payload     []byte          // any bytes; delivered as they were published
	ContentType string          // default JSON
	Headers     json.RawMessage // a JSON object; keeps names and values, but not their order and number format
	Priority    int             // 0 to 9 or the queue's maxPriority, higher first; 0 in a FIFO queue and in a stream
	Delay       time.Duration   // deliver the message after this time; not in a stream
	DeliverAt   time.Time       // deliver the message from then on; at most 24 h ago; not in a stream
	TTL         time.Duration   // do not deliver the message after this time; 0: no limit; not in a stream
	ExpiresAt   time.Time       // do not deliver the message from then on; not in a stream
	DedupID     string          // a message with the same id is a duplicate: within the channel's window, for its cause, or for its versioned key
	// ExpectedVersion is the version that the routing key must have in a versioned stream: 0 if it is new. nil: any.
	ExpectedVersion *int64
	// ExpectedBasis is the basis of the load that returned ExpectedVersion. With it, the request is also a version
	// conflict if an erasure or a restore has changed the key's history since, or if it was another stream's or log's.
	ExpectedBasis string
	// CausedBy holds the IDs of up to 100 earlier messages that caused this one. Deduplication ignores it when
	// comparing messages.
	CausedBy []domain.MessageID
	// CalledAt is when the message was published to an outbox, and Client is the name that the caller gave itself, or "". The
	// message gets both as headers, which deduplication ignores.
	CalledAt time.Time
	Client   string
}

// approxBytes is roughly the size of the message on the wire.
func (m *Message) approxBytes() int {
	return len(m.Payload) + len(m.Headers) + len(m.RoutingKey) + 16*len(m.CausedBy) + 64
}

// cloneMessages returns a deep copy, with one allocation for all payloads and headers.
func cloneMessages(messages []Message) []Message {
	size := 0
	for i := range messages {
		size += len(messages[i].Payload) + len(messages[i].Headers)
	}
	buffer := make([]byte, 0, size)
	keep := func(data []byte) []byte {
		start := len(buffer)
		buffer = append(buffer, data...)
		return slices.Clip(buffer[start:])
	}
	messages = slices.Clone(messages)
	for i := range messages {
		m := &messages[i]
		m.Payload = keep(m.Payload)
		m.Headers = keep(m.Headers)
		m.CausedBy = slices.Clone(m.CausedBy)
		if m.ExpectedVersion != nil {
			m.ExpectedVersion = new(*m.ExpectedVersion)
		}
	}
	return messages
}

// CheckMessage validates message i, and adds its errors to f.
func CheckMessage(m *Message, f *check.Faults, i int, ch core.Channel, now time.Time, maxPayload int) {
	m.check(f, i, ch, now, PublishRequest{MaxPayload: maxPayload}.limits())
}

// messageLimits are the greatest values that a message may have.
type messageLimits struct{ maxPayloadBytes, maxHeaderBytes, maxPriority int }

func (r PublishRequest) limits() messageLimits {
	payload := cmp.Or(r.MaxPayload, check.APIPayload)
	if r.AMQP {
		return messageLimits{payload, check.AMQPHeaders, check.AMQPPriority}
	}
	return messageLimits{payload, check.MaxHeaders, check.MaxPriority}
}

// withoutRejectedOptions returns the messages with any priority or TTL removed that the channel would reject.
func withoutRejectedOptions(messages []Message, ch core.Channel) []Message {
	if !ch.Stream && !ch.FIFO {
		return messages
	}
	messages = slices.Clone(messages)
	for i := range messages {
		messages[i].Priority = 0
		if ch.Stream {
			messages[i].TTL = 0
		}
	}
	return messages
}

func (m *Message) check(f *check.Faults, i int, ch core.Channel, now time.Time, most messageLimits) {
	if len(m.Payload) > most.maxPayloadBytes {
		f.Add(domain.PayloadTooLarge, i, "payload", "is %d bytes, more than %d", len(m.Payload), most.maxPayloadBytes)
	}
	f.Key(i, "routingKey", m.RoutingKey)
	f.Text(i, "contentType", m.ContentType, check.MaxLabel)
	f.Text(i, "dedupId", m.DedupID, check.MaxLabel)
	if len(m.Headers) > most.maxHeaderBytes {
		f.Add(domain.HeadersTooLarge, i, "headers", "are %d bytes, more than %d", len(m.Headers), most.maxHeaderBytes)
	} else if err := check.Headers(m.Headers); err != nil {
		f.Invalid(i, "headers", "%v", err)
	}
	if highest := max(most.maxPriority, highestPriority(ch)); m.Priority < 0 || m.Priority > highest {
		f.Invalid(i, "priority", "must be from 0 to %d", highest)
	}
	m.checkExpectations(f, i)
	m.checkCauses(f, i)
	m.checkCall(f, i)
	m.checkTimes(f, i, now)
	m.checkAllowedFields(f, i, ch)
}

// highestPriority returns the highest priority that a channel can use. An exchange passes any on, and each queue behind it caps
// its own copy. leat_core.message_fault has the same rule.
func highestPriority(ch core.Channel) int {
	switch {
	case ch.Exchange:
		return check.AMQPPriority
	case ch.FIFO || ch.Stream:
		return 0
	}
	return ch.MaxPriority
}

// checkAllowedFields records an error for fields that the channel does not allow.
func (m *Message) checkAllowedFields(f *check.Faults, i int, ch core.Channel) {
	if ch.FIFO && m.Priority > 0 && m.Priority <= check.MaxPriority {
		f.Invalid(i, "priority", "must be 0 in a FIFO queue")
	}
	if m.ExpectedVersion != nil && !ch.Stream {
		f.Append(notVersionedError(i, "expectedVersion"))
	}
	if field := m.queueOnlyField(); ch.Stream && field != "" {
		f.Invalid(i, field, queueOnlyFieldReason)
	}
}

const queueOnlyFieldReason = "cannot be given for a stream: every consumer reads all of it, in the order of the offsets"

// queueOnlyField returns the first field that a message of a stream may not have, or "".
func (m *Message) queueOnlyField() string {
	switch {
	case m.Priority != 0:
		return "priority"
	case m.Delay != 0:
		return "delay"
	case !m.DeliverAt.IsZero():
		return "deliverAt"
	case m.TTL != 0:
		return "ttl"
	case !m.ExpiresAt.IsZero():
		return "expiresAt"
	default:
		return ""
	}
}

func (m *Message) checkTimes(f *check.Faults, i int, now time.Time) {
	f.Between(i, "delay", m.Delay, 0, check.MaxAhead)
	f.Between(i, "ttl", m.TTL, 0, check.MaxAhead)
	if m.Delay != 0 && !m.DeliverAt.IsZero() {
		f.Invalid(i, "deliverAt", "and delay cannot be given together")
	}
	if m.TTL != 0 && !m.ExpiresAt.IsZero() {
		f.Invalid(i, "expiresAt", "and ttl cannot be given together")
	}
	if !m.DeliverAt.IsZero() && (m.DeliverAt.Before(now.Add(-check.MaxBehind)) || m.DeliverAt.After(now.Add(check.MaxAhead))) {
		f.Invalid(i, "deliverAt", "must be at most 24 h ago and at most 10 years ahead")
	}
	if !m.ExpiresAt.IsZero() && (!m.ExpiresAt.After(now) || m.ExpiresAt.After(now.Add(check.MaxAhead))) {
		f.Invalid(i, "expiresAt", "must be in the future and at most 10 years ahead")
	} else if m.expiresBeforeDue(now) {
		if m.ExpiresAt.IsZero() {
			f.Invalid(i, "ttl", "would end before the message is due: it counts from the publish, so add the delay to it")
		} else {
			f.Invalid(i, "expiresAt", "must be later than the time when the message is due")
		}
	}
}

// expiresBeforeDue reports whether a delayed message would expire less than a millisecond after it is due.
// leat_core.message_fault has the same rule.
func (m *Message) expiresBeforeDue(now time.Time) bool {
	if m.TTL <= 0 && m.ExpiresAt.IsZero() || !m.isDelayed(now) {
		return false
	}
	return cmp.Or(m.ExpiresAt.UTC(), now.Add(m.TTL)).Sub(cmp.Or(m.DeliverAt.UTC(), now.Add(m.Delay))) < time.Millisecond
}

// isDelayed reports whether the message cannot be delivered at once.
func (m *Message) isDelayed(now time.Time) bool { return m.Delay > 0 || m.DeliverAt.After(now) }

// needsEarlySweep reports whether the message could become ready, or expire, before the next regular sweep.
func (m *Message) needsEarlySweep(now time.Time) bool {
	return core.Short(m.Delay) || core.Short(m.TTL) ||
		!m.DeliverAt.IsZero() && core.Short(m.DeliverAt.Sub(now)) || !m.ExpiresAt.IsZero() && core.Short(m.ExpiresAt.Sub(now))
}
