package replication

import (
	"encoding/json"
	"fmt"
	"time"

	"leat/eventstore/domain"
)

// decoder reads the output of a PostgreSQL plugin. All its messages are committed, because
// plugins send a transaction after its commit.
type decoder interface {
	// options returns the options for START_REPLICATION.
	options() []string
	// decode reads one message and passes its content to the receiver. It must not keep
	// data. An error means that the plugin cannot have sent this message.
	decode(data []byte, to messageSink) error
}

// messageSink takes the messages that a decoder has read.
type messageSink interface {
	// Transaction names the top-level transaction of the following rows.
	Transaction(id xid)
	// Within tells the receiver whether the decoder is inside a transaction, so that more rows will follow.
	Within(transaction bool)
	Message(channel domain.ChannelID, message *domain.StreamMessage)
	Batch(channel domain.ChannelID, first domain.Offset, n int)
}

// The names of the output plugins that have a decoder.
const (
	PgOutput = "pgoutput" // part of PostgreSQL
	Wal2JSON = "wal2json" // an extension, for servers that offer only this one
)

func newDecoder(plugin string) (decoder, error) {
	switch plugin {
	case PgOutput:
		return &pgoutput{}, nil
	case Wal2JSON:
		return wal2json{}, nil
	default:
		return nil, fmt.Errorf("unknown decoder %q: it is %s or %s", plugin, PgOutput, Wal2JSON)
	}
}

// streamLogRow is a row of the log that has a stream offset. Its bytes are valid until decode
// returns.
type streamLogRow struct {
	channel         domain.ChannelID
	offset          domain.Offset
	position        domain.Position
	at              time.Time
	key             []byte
	contentType     []byte // empty means application/json
	headers         []byte // empty means {}
	payload         []byte
	version         int64
	causes          []domain.MessageID
	origin          domain.MessageID // the original of a copy; 0 if the message is its own origin
	routedCopyCount int              // number of routed copies that this log row holds; -1 if it holds a published message
}

// sendTo copies the row's content and gives it to the receiver.
func (r *streamLogRow) sendTo(to messageSink) {
	if r.routedCopyCount >= 0 {
		to.Batch(r.channel, r.offset, r.routedCopyCount)
		return
	}
	m := &domain.StreamMessage{
		Offset:          r.offset,
		MessageID:       domain.MessageID(r.position),
		OriginMessageID: r.origin,
		RoutingKey:      string(r.key),
		ContentType:     "application/json",
		Version:         r.version,
		CausedBy:        r.causes,
		PublishedAt:     r.at,
		Payload:         append(make([]byte, 0, len(r.payload)), r.payload...),
	}
	if r.origin == 0 {
		m.OriginMessageID = m.MessageID
	}
	if len(r.contentType) > 0 {
		m.ContentType = string(r.contentType)
	}
	if len(r.headers) > 0 {
		m.Headers = append(json.RawMessage(nil), r.headers...)
	}
	to.Message(r.channel, m)
}
