package httpapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"leat/api"
	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// rawMessageFields has the fields of a raw message, with the names of their query parameters and headers.
var rawMessageFields = []struct {
	field, header, doc string
	set                func(m *api.Message, text string) error
}{
	{"routingKey", "Leat-Routing-Key", "routing key, 0 to 255 bytes", func(m *api.Message, text string) error {
		m.RoutingKey = text
		return nil
	}},
	{"priority", "Leat-Priority", "priority, 0 to 9 or the queue's maxPriority", func(m *api.Message, text string) error {
		n, err := literal.Int(text)
		if err != nil || int64(int(n)) != n {
			return fmt.Errorf("must be a whole number, not %.100q", text)
		}
		m.Priority = int(n)
		return nil
	}},
	{"delay", "Leat-Delay", "time from now before which the message is not delivered", func(m *api.Message, text string) error {
		return m.Delay.UnmarshalText([]byte(text))
	}},
	{"deliverAt", "Leat-Deliver-At", "time before which the message is not delivered", func(m *api.Message, text string) error {
		return setTime(&m.DeliverAt, text)
	}},
	{"ttl", "Leat-Ttl", "time from now after which the message expires", func(m *api.Message, text string) error {
		return m.TTL.UnmarshalText([]byte(text))
	}},
	{"expiresAt", "Leat-Expires-At", "time at which the message expires", func(m *api.Message, text string) error {
		return setTime(&m.ExpiresAt, text)
	}},
	{"expectedVersion", "Leat-Expected-Version", "version that the routing key must have in a versioned stream", func(m *api.Message, text string) error {
		version, err := literal.Int(text)
		m.ExpectedVersion = &version
		return err
	}},
	{"dedupId", "Leat-Dedup-Id", "idempotency key: a repeated publish is deduplicated", func(m *api.Message, text string) error {
		m.DedupID = text
		return nil
	}},
	{"causedBy", "Leat-Caused-By", "ids of the messages that caused this one, separated by commas", func(m *api.Message, text string) (err error) {
		m.CausedBy, err = api.ParseCauses(text)
		return err
	}},
}

func setTime(to **time.Time, text string) error {
	at, err := literal.Time(text, time.UTC)
	if err != nil {
		return err
	}
	*to = &at
	return nil
}

var rawQueryParameters, rawHeaderParameters = rawMessageParameters()

func rawMessageParameters() (inQuery, inHeaders []parameter) {
	for _, f := range rawMessageFields {
		inQuery = append(inQuery, queryParameter[string](f.field, "raw payloads only: "+f.doc))
		inHeaders = append(inHeaders, queryParameter[string](f.header, "raw payloads only: "+f.doc))
	}
	return inQuery, inHeaders
}

// parseRawBody makes one message, whose payload is the whole body.
func parseRawBody(c *call, data []byte, contentType string) (*publishBody, error) {
	if contentType == "" {
		contentType = bytesType
	}
	wire := api.Message{PayloadBase64: data, ContentType: contentType}
	if err := setRawFields(c, &wire); err != nil {
		return nil, err
	}
	headers, err := messageHeaders(c.r.Header)
	if err != nil {
		return nil, err
	}
	wire.Headers = headers
	p := &publishBody{}
	return p, p.add(messageOf(&wire))
}

func setRawFields(c *call, m *api.Message) error {
	for _, f := range rawMessageFields {
		list := c.r.Header.Values(f.header)
		if c.query.has(f.field) {
			list = append([]string{c.query.text(f.field)}, list...)
		}
		switch {
		case len(list) == 0:
			continue
		case len(list) > 1:
			return invalidFieldError(f.field, "is given twice; %s says the same", f.header)
		case !utf8.ValidString(list[0]):
			return invalidFieldError(f.field, "must be UTF-8")
		}
		if err := f.set(m, list[0]); err != nil {
			return invalidFieldError(f.field, "%v", err)
		}
	}
	return nil
}

const messageHeaderPrefix = "leat-header-"

// messageHeaders returns the headers of the request that become headers of the message.
func messageHeaders(given http.Header) (json.RawMessage, error) {
	headers := map[string]string{}
	for name, list := range given {
		lower := strings.ToLower(name)
		key, own := strings.CutPrefix(lower, messageHeaderPrefix)
		switch {
		case own && key != "":
		case strings.HasPrefix(lower, "ce-"), lower == "traceparent", lower == "tracestate":
			key = lower
		case strings.HasPrefix(lower, "leat-") && lower != "leat-client" && lower != "leat-log" && fieldOfHeader(name) == "":
			e := domain.NewError(domain.UnknownField, "is not a header here; the headers of the message itself begin with Leat-Header-")
			e.Field = name
			return nil, e
		default:
			continue
		}
		value := strings.Join(list, ", ")
		if strings.HasPrefix(lower, "ce-") && isCloudEvent(given) {
			value = cloudEventAttribute(value)
		}
		if !utf8.ValidString(value) {
			return nil, invalidFieldError(name, "must be UTF-8")
		}
		if _, twice := headers[key]; twice {
			return nil, invalidFieldError(name, "is given twice")
		}
		headers[key] = value
	}
	if len(headers) == 0 {
		return nil, nil
	}
	return json.Marshal(headers)
}

// rejectMessageHeaders rejects the headers that describe a raw message, in a request that would not apply them.
func rejectMessageHeaders(given http.Header) error {
	for name := range given {
		if !strings.HasPrefix(name, "Leat-") {
			continue
		}
		if field := fieldOfHeader(name); field != "" {
			e := domain.NewError(domain.UnknownField,
				"is a header for publishing a raw body, and does not apply to this request. In JSON, a message has the field %s", field)
			e.Field = name
			return e
		}
	}
	return nil
}

// withoutMessageHeaders guards a route that publishes, but takes no raw message.
func withoutMessageHeaders(handle func(*call) error) func(*call) error {
	return func(c *call) error {
		if err := rejectMessageHeaders(c.r.Header); err != nil {
			return err
		}
		return handle(c)
	}
}

// fieldOfHeader returns the field of a raw message that a header sets, or "".
func fieldOfHeader(name string) string {
	if n := len(messageHeaderPrefix); len(name) > n && strings.EqualFold(name[:n], messageHeaderPrefix) {
		return "headers"
	}
	for _, f := range rawMessageFields {
		if strings.EqualFold(f.header, name) {
			return f.field
		}
	}
	return ""
}

// parseNDJSONBody reads NDJSON, with one message in each line. It skips blank lines.
func parseNDJSONBody(c *call, data []byte) (*publishBody, error) {
	if err := rejectRawPayloadParameters(c); err != nil {
		return nil, err
	}
	text, err := strict.Text(data)
	if err != nil {
		return nil, err
	}
	p := &publishBody{}
	for line := range bytes.Lines(text) {
		line = bytes.TrimSpace(line)
		if len(line) == 0 {
			continue
		}
		if err := p.checkMessageLimits(c); err != nil {
			return nil, err
		}
		if err := p.add(decodeLine(line)); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// decodeLine reads one message of NDJSON. If the body is JSON in another layout, the error says so.
func decodeLine(line []byte) (commands.Message, error) {
	m, err := decodeMessage(line)
	if e, ok := errors.AsType[*domain.Error](err); ok && e.Field == "" {
		explained := *e
		explained.Message = cmp.Or(literal.JSONLineFault(line), e.Message)
		return m, &explained
	}
	return m, err
}

// isCloudEvent reports whether a request has the required attributes of a CloudEvent as headers. In this binary
// mode, the body is the event's data, whatever its content type.
func isCloudEvent(h http.Header) bool {
	return h.Get("Ce-Specversion") != "" && h.Get("Ce-Id") != "" && h.Get("Ce-Source") != "" && h.Get("Ce-Type") != ""
}

var (
	quotedStringPattern    = regexp.MustCompile(`\A"(?:[^"\\]|\\.)*"\z`)
	backslashEscapePattern = regexp.MustCompile(`\\(.)`)
)

// cloudEventAttribute decodes a ce- header, as in section 3.1.3.2 of the HTTP binding. Some SDKs do not encode
// values, so one with a stray % stays as it is.
func cloudEventAttribute(value string) string {
	if strings.HasPrefix(value, `"`) && quotedStringPattern.MatchString(value) {
		value = backslashEscapePattern.ReplaceAllString(value[1:len(value)-1], "$1")
	}
	if decoded, err := url.PathUnescape(value); err == nil {
		return decoded
	}
	return value
}
