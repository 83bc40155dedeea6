package amqp

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json/jsontext"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"leat/api"
	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/eventstore/domain"
)

// Leat headers that store AMQP properties.
const (
	rawPropertiesHeader = "amqp-properties" // all properties in base64, if JSON would be lossy
	ccKeysHeader        = "amqp-keys"       // additional routing keys from CC and BCC
	matchValuesHeader   = "amqp-values"     // values for headers exchanges to match, if they differ from the JSON form
	timestampHeader     = "amqp-timestamp"
	priorityHeader      = "amqp-priority"      // the published priority; a queue may apply a lower one
	deliveryModeHeader  = "amqp-delivery-mode" // omitted for persistent messages
	propertyFlagsHeader = "amqp-flags"         // which properties were sent, if one was empty or one with a default was omitted
)

// stringPropertyHeaders names the Leat headers that store AMQP's string properties, in the order of stringProperties.
var stringPropertyHeaders = [...]string{
	"amqp-content-encoding", "amqp-correlation-id", "amqp-reply-to", "amqp-expiration", "amqp-message-id", "amqp-type",
	"amqp-user-id", "amqp-app-id", "amqp-cluster-id",
}

func stringProperties(p *codec.Properties) [len(stringPropertyHeaders)]*string {
	return [...]*string{&p.ContentEncoding, &p.CorrelationID, &p.ReplyTo, &p.Expiration, &p.MessageID, &p.Type, &p.UserID, &p.AppID, &p.ClusterID}
}

// isReservedHeader reports whether the broker gives a header its own meaning.
func isReservedHeader(name string) bool {
	switch name {
	case rawPropertiesHeader, ccKeysHeader, matchValuesHeader, timestampHeader, priorityHeader, deliveryModeHeader, propertyFlagsHeader, deathHistoryHeader,
		movedToHeader:
		return true
	}
	return slices.Contains(stringPropertyHeaders[:], name)
}

// deliveryModePersistent is the delivery mode of messages that were not published over AMQP.
const deliveryModePersistent = 2

// maxExpirationMillis is ten years in milliseconds.
const maxExpirationMillis = 315_360_000_000

// defaultContentType is what other protocols show for a message without a content type.
const defaultContentType = "application/octet-stream"

// messageFromProperties builds a message from AMQP properties. keys are its CC and BCC routing keys.
func messageFromProperties(p *codec.Properties, keys []string, log domain.LogID) (m commands.Message, err error) {
	m.Priority = int(p.Priority)
	if p.Expiration != "" {
		ms, err := strconv.ParseInt(p.Expiration, 10, 64)
		if err != nil || ms < 0 || ms > maxExpirationMillis {
			return m, newFault(preconditionFailed, "invalid expiration '%s': it must be a number of milliseconds up to ten years", p.Expiration)
		}
		m.TTL = max(time.Duration(ms)*time.Millisecond, time.Millisecond)
		p.Expiration = strconv.FormatInt(ms, 10) // normalize the number, as RabbitMQ does
	}
	if m.CausedBy, err = extractLocalCauses(p, log); err != nil {
		return m, err
	}
	var o jsonObjectBuilder
	m.ContentType, o.lossy = contentTypeOf(p)
	o.addHeaders(p.Headers, keys)
	o.addProperties(p)
	if o.lossy {
		raw, err := p.Append(nil)
		if err != nil {
			return m, err
		}
		o.add(rawPropertiesHeader, base64.StdEncoding.EncodeToString(raw))
	}
	m.Headers, err = o.end()
	return m, err
}

// contentTypeOf returns the content type to store, and whether the conversion is lossy.
func contentTypeOf(p *codec.Properties) (contentType string, lossy bool) {
	if sanitizeForPostgres(p.ContentType) != p.ContentType {
		return defaultContentType, true
	}
	return cmp.Or(p.ContentType, defaultContentType), false
}

// addHeaders adds AMQP headers to the JSON object. It skips repeated and reserved names, which survive only in the
// amqp-properties header.
func (o *jsonObjectBuilder) addHeaders(headers codec.Table, keys []string) {
	sorted := append(make(codec.Table, 0, 16), headers...)
	slices.SortStableFunc(sorted, func(a, b codec.Field) int { return strings.Compare(a.Name, b.Name) })
	var compared codec.Table
	for i, f := range sorted {
		repeated := i > 0 && sorted[i-1].Name == f.Name
		unfit := repeated || isReservedHeader(f.Name) || sanitizeForPostgres(f.Name) != f.Name
		o.lossy = o.lossy || unfit
		if !unfit || !repeated && f.Name == ccKeysHeader && keys == nil {
			o.add(f.Name, f.Value)
		}
		if value, differs := normalizeForMatch(f.Value); differs && !unfit {
			compared = append(compared, codec.Field{Name: f.Name, Value: value})
		}
	}
	if compared != nil {
		o.add(matchValuesHeader, compared)
		o.lossy = true
	}
	if keys != nil {
		list := make([]any, len(keys))
		for i, key := range keys {
			list[i] = key
		}
		o.add(ccKeysHeader, list)
	}
}

func (o *jsonObjectBuilder) addProperties(p *codec.Properties) {
	for i, text := range stringProperties(p) {
		if *text != "" {
			o.writeKey(stringPropertyHeaders[i])
			o.writeString(*text)
		}
	}
	if p.Timestamp != 0 {
		o.addNumber(timestampHeader, p.Timestamp)
	}
	if p.Priority != 0 {
		o.addNumber(priorityHeader, uint64(p.Priority))
	}
	flags := p.Flags()
	if flags&codec.HasDeliveryMode != 0 && p.DeliveryMode != deliveryModePersistent {
		o.addNumber(deliveryModeHeader, uint64(p.DeliveryMode))
	}
	if p.Empty != 0 || p.ContentType == "" || p.DeliveryMode == 0 {
		o.addNumber(propertyFlagsHeader, uint64(flags))
	}
	o.lossy = o.lossy || p.Empty&codec.HasContentType != 0
}

// xDelayOf reads the header x-delay. As in RabbitMQ's plugin, an invalid value is no delay.
func xDelayOf(headers codec.Table) time.Duration {
	var ms int64
	switch v := headers.Get("x-delay").(type) {
	case nil:
	case string:
		ms, _ = strconv.ParseInt(v, 10, 64)
	case float32:
		ms = int64(v)
	case float64:
		ms = int64(v)
	default:
		ms, _ = integerOf(v)
	}
	if ms < 0 || ms > math.MaxUint32 {
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}

// extractCCKeys returns the other routing keys, which are in the headers CC and BCC. It removes BCC, which consumers must not see.
func extractCCKeys(p *codec.Properties) (keys []string) {
	for _, name := range []string{"CC", "BCC"} {
		list, _ := p.Headers.Get(name).([]any)
		for _, key := range list {
			if text, ok := key.(string); ok {
				keys = append(keys, text)
			}
		}
	}
	p.Headers.Delete("BCC")
	return keys
}

var jsonDecoderPool = sync.Pool{New: func() any { return new(jsontext.Decoder) }}

// decodeStoredHeaders reads the headers of a message.
func decodeStoredHeaders(text []byte) (codec.Table, error) {
	if len(text) <= len("{}") {
		return nil, nil
	}
	d, _ := jsonDecoderPool.Get().(*jsontext.Decoder)
	defer jsonDecoderPool.Put(d)
	d.Reset(bytes.NewBuffer(text), jsontext.AllowDuplicateNames(true)) // skip the costly check for duplicate keys, which jsonb cannot have
	value, err := fromJSON(d)
	table, _ := value.(codec.Table)
	return table, err
}

// encodeProperties returns the properties of a message that a consumer gets.
func (c *connection) encodeProperties(m *outgoingMessage) ([]byte, error) {
	table, err := decodeStoredHeaders(m.headers)
	if err != nil {
		return nil, err
	}
	p := decodeProperties(m, table)
	p.Headers.Delete(api.CausedByHeader) // a user's header of this name must not be mistaken for recorded causes
	c.readdress(table, m)
	c.addXDeathHeaders(&p, table, m)
	if m.fromOwnQueue && hasFailedIn(table, m.source.queueChannelName) {
		m.redelivered = true
	}
	if m.fromQuorumQueue {
		addDeliveryCount(&p, table, m)
	}
	for _, f := range m.addedHeaders {
		p.Headers.Set(f.Name, f.Value)
	}
	return p.Append(make([]byte, 0, len(m.headers)+len(m.contentType)+16))
}

// propertiesFromHeaders maps a message's JSON headers back to AMQP properties.
func propertiesFromHeaders(contentType string, priority uint8, table codec.Table) codec.Properties {
	p := codec.Properties{ContentType: contentType, DeliveryMode: deliveryModePersistent, Priority: priority}
	var present uint16
	for _, f := range table {
		text, isText := f.Value.(string)
		n, isNumber := f.Value.(int32)
		switch i := slices.Index(stringPropertyHeaders[:], f.Name); {
		case i >= 0 && isText && len(text) <= math.MaxUint8:
			*stringProperties(&p)[i] = text
		case f.Name == timestampHeader:
			p.Timestamp = timestampSeconds(f.Value)
		case f.Name == priorityHeader && isNumber:
			p.Priority = uint8(n)
		case f.Name == deliveryModeHeader && isNumber:
			p.DeliveryMode = uint8(n)
		case f.Name == propertyFlagsHeader && isNumber:
			present = uint16(n)
			if present&codec.HasContentType == 0 && p.ContentType == defaultContentType {
				p.ContentType = ""
			}
			if present&codec.HasDeliveryMode == 0 {
				p.DeliveryMode = 0
			}
		case f.Name == rawPropertiesHeader || f.Name == matchValuesHeader || f.Name == ccKeysHeader || f.Name == deathHistoryHeader || f.Name == movedToHeader ||
			len(f.Name) > math.MaxUint8:
		default:
			p.Headers = append(p.Headers, f)
		}
	}
	p.Empty = present &^ p.Flags()
	return p
}

func timestampSeconds(value any) uint64 {
	switch n := value.(type) {
	case int32:
		return uint64(n)
	case int64:
		return uint64(n)
	default:
		return 0
	}
}
