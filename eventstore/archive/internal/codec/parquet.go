package codec

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/parquet-go/parquet-go"

	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// columns defines the schema of a Parquet file: one column per event field, named as in the API, and null if the field
// is absent. It uses only types that all common readers support. The struct is not used for encoding: rowOf builds the
// rows directly, because the library would store pointers and JSON differently.
type columns struct {
	Position    int64     `parquet:"position,delta"`
	At          int64     `parquet:"at,timestamp(microsecond),delta"`
	Kind        string    `parquet:"kind,dict"`
	Channel     string    `parquet:"channel,optional,dict"`
	Actor       string    `parquet:"actor,optional,dict"`
	Messages    []int64   `parquet:"messageIds,optional,list" parquet-element:",delta"`
	Ranges      []idRange `parquet:"messageRanges,optional,list"`
	Origins     []int64   `parquet:"originMessageIds,optional,list" parquet-element:",delta"`
	Delivery    int64     `parquet:"delivery,optional,delta"`
	Offset      int64     `parquet:"offset,optional,delta"`
	DueAt       int64     `parquet:"dueAt,optional,timestamp(microsecond),delta"`
	ExpiresAt   int64     `parquet:"expiresAt,optional,timestamp(microsecond),delta"`
	RoutingKey  string    `parquet:"routingKey,optional"`
	Priority    int32     `parquet:"priority,optional"`
	Payload     []byte    `parquet:"payload,optional"`
	ContentType string    `parquet:"contentType,optional,dict"`
	Headers     []byte    `parquet:"headers,optional,json"`
	Data        []byte    `parquet:"data,optional,json"`
}

// idRange is a range of message ids, with both ends.
type idRange struct {
	First int64 `parquet:"first,delta"`
	Last  int64 `parquet:"last,delta"`
}

var schema = parquet.SchemaOf(columns{}) // the files store the name of this type

// The numbers of the columns, in the order above. Each leaf of the schema counts as one.
const (
	colPosition = iota
	colAt
	colKind
	colChannel
	colActor
	colMessages
	colRangesFirst
	colRangesLast
	colOrigins
	colDelivery
	colOffset
	colDueAt
	colExpiresAt
	colRoutingKey
	colPriority
	colPayload
	colContentType
	colHeaders
	colData
	colCount
)

// rowBuilder builds a row of the table.
type rowBuilder struct{ values parquet.Row }

// rowOf appends the values of an event to a row. The row shares the bytes of the event.
func rowOf(r parquet.Row, e *wire.Event) parquet.Row {
	b := rowBuilder{r}
	b.appendRequired(colPosition, parquet.Int64Value(int64(e.Position)))
	b.appendRequired(colAt, parquet.Int64Value(e.At.UnixMicro()))
	b.appendRequired(colKind, parquet.ByteArrayValue([]byte(e.Kind)))
	b.appendText(colChannel, e.Channel)
	b.appendText(colActor, e.Actor)
	b.appendIDs(colMessages, len(e.Messages), func(i int) domain.MessageID { return e.Messages[i] })
	b.appendIDs(colRangesFirst, len(e.Ranges), func(i int) domain.MessageID { return e.Ranges[i][0] })
	b.appendIDs(colRangesLast, len(e.Ranges), func(i int) domain.MessageID { return e.Ranges[i][1] })
	b.appendIDs(colOrigins, len(e.Origins), func(i int) domain.MessageID { return e.Origins[i] })
	b.appendOptional(colDelivery, e.Delivery != 0, parquet.Int64Value(int64(e.Delivery)))
	b.appendOptional(colOffset, e.Offset != nil, parquet.Int64Value(int64(eventdata.OrZero(e.Offset))))
	b.appendOptional(colDueAt, e.DueAt != nil, parquet.Int64Value(eventdata.OrZero(e.DueAt).UnixMicro()))
	b.appendOptional(colExpiresAt, e.ExpiresAt != nil, parquet.Int64Value(eventdata.OrZero(e.ExpiresAt).UnixMicro()))
	b.appendOptional(colRoutingKey, e.RoutingKey != nil, parquet.ByteArrayValue([]byte(eventdata.OrZero(e.RoutingKey))))
	b.appendOptional(colPriority, e.Priority != nil, parquet.Int32Value(int32(eventdata.OrZero(e.Priority))))
	b.appendOptional(colPayload, e.Payload != nil || e.PayloadBase64 != nil, parquet.ByteArrayValue(e.Bytes()))
	b.appendText(colContentType, e.ContentType)
	b.appendOptional(colHeaders, len(e.Headers) > 0, parquet.ByteArrayValue(e.Headers))
	b.appendOptional(colData, len(e.Data) > 0, parquet.ByteArrayValue(e.Data))
	return b.values
}

func (r *rowBuilder) appendRequired(column int, v parquet.Value) {
	r.values = append(r.values, v.Level(0, 0, column))
}

func (r *rowBuilder) appendOptional(column int, there bool, v parquet.Value) {
	if there {
		r.values = append(r.values, v.Level(0, 1, column))
	} else {
		r.values = append(r.values, parquet.NullValue().Level(0, 0, column))
	}
}

// appendText appends a text. "" becomes null, because the API leaves it out.
func (r *rowBuilder) appendText(column int, s string) {
	r.appendOptional(column, s != "", parquet.ByteArrayValue([]byte(s)))
}

// appendIDs appends a list of ids. An empty list becomes null.
func (r *rowBuilder) appendIDs(column, n int, at func(i int) domain.MessageID) {
	if n == 0 {
		r.appendOptional(column, false, parquet.Value{})
	}
	for i := range n {
		r.values = append(r.values, parquet.Int64Value(int64(at(i))).Level(min(i, 1), 2, column))
	}
}

// eventOf returns the event of a row. The event shares the bytes of the row. A row with other columns
// is an error.
func eventOf(r parquet.Row) (*wire.Event, error) {
	e := &wire.Event{}
	var payload *[]byte
	found := 0
	r.Range(func(column int, values []parquet.Value) bool {
		found++
		v := values[0]
		switch column {
		case colMessages:
			e.Messages = idsOf(values)
		case colOrigins:
			e.Origins = idsOf(values)
		case colRangesFirst, colRangesLast:
			for i, id := range idsOf(values) {
				if column == colRangesFirst {
					e.Ranges = append(e.Ranges, [2]domain.MessageID{id})
				} else if i < len(e.Ranges) {
					e.Ranges[i][1] = id
				}
			}
		case colPayload:
			if !v.IsNull() {
				bytes := v.ByteArray()
				payload = &bytes
			}
		default:
			if !v.IsNull() {
				setValue(e, column, v)
			}
		}
		return true
	})
	if found != colCount {
		return nil, fmt.Errorf("a row of %d columns, not %d", found, colCount)
	}
	if payload != nil {
		e.Content = wire.NewContent(*payload, e.ContentType, e.Headers)
	}
	return e, nil
}

func setValue(e *wire.Event, column int, v parquet.Value) {
	switch column {
	case colPosition:
		e.Position = domain.Position(v.Int64())
	case colAt:
		e.At = timeOf(v)
	case colKind:
		e.Kind = string(v.ByteArray())
	case colChannel:
		e.Channel = string(v.ByteArray())
	case colActor:
		e.Actor = string(v.ByteArray())
	case colDelivery:
		e.Delivery = domain.Position(v.Int64())
	case colOffset:
		e.Offset = new(domain.Offset(v.Int64()))
	case colDueAt:
		e.DueAt = new(timeOf(v))
	case colExpiresAt:
		e.ExpiresAt = new(timeOf(v))
	case colRoutingKey:
		e.RoutingKey = new(string(v.ByteArray()))
	case colPriority:
		e.Priority = new(int(v.Int32()))
	case colContentType:
		e.ContentType = string(v.ByteArray())
	case colHeaders:
		e.Headers = json.RawMessage(v.ByteArray())
	case colData:
		e.Data = json.RawMessage(v.ByteArray())
	}
}

func timeOf(v parquet.Value) time.Time { return time.UnixMicro(v.Int64()).UTC() }

func idsOf(values []parquet.Value) (ids []domain.MessageID) {
	for _, v := range values {
		if !v.IsNull() {
			ids = append(ids, domain.MessageID(v.Int64()))
		}
	}
	return ids
}
