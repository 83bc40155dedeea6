package amqp

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"leat/api/amqp/internal/codec"
)

// jsonObjectBuilder builds a JSON object, without reflection for common types.
type jsonObjectBuilder struct {
	text  []byte
	lossy bool // some name or value does not survive a JSON round trip
	err   error
}

func (o *jsonObjectBuilder) writeKey(name string) {
	if o.text == nil {
		o.text = append(make([]byte, 0, 128), '{')
	} else {
		o.text = append(o.text, ',')
	}
	o.writeString(name)
	o.text = append(o.text, ':')
}

func (o *jsonObjectBuilder) writeString(text string) {
	valid := sanitizeForPostgres(text)
	o.lossy = o.lossy || valid != text
	o.text, _ = jsontext.AppendQuote(o.text, valid) // only invalid UTF-8 fails
}

func (o *jsonObjectBuilder) addNumber(name string, n uint64) {
	o.writeKey(name)
	o.text = strconv.AppendUint(o.text, n, 10)
	o.lossy = o.lossy || n > math.MaxInt64
}

func (o *jsonObjectBuilder) add(name string, value any) {
	o.writeKey(name)
	switch v := value.(type) {
	case string:
		o.writeString(v)
	case int32:
		o.text = strconv.AppendInt(o.text, int64(v), 10)
	case bool:
		o.text = strconv.AppendBool(o.text, v)
	case nil:
		o.text = append(o.text, "null"...)
	default:
		as, same := toJSON(value)
		text, err := json.Marshal(as)
		if err != nil {
			o.err = err
		}
		o.text = append(o.text, text...)
		o.lossy = o.lossy || !same
	}
}

// end returns the object, or nil if it is empty.
func (o *jsonObjectBuilder) end() ([]byte, error) {
	if o.text == nil {
		return nil, o.err
	}
	return append(o.text, '}'), o.err
}

// sanitizeForPostgres replaces what PostgreSQL cannot store as text.
func sanitizeForPostgres(s string) string {
	if utf8.ValidString(s) && strings.IndexByte(s, 0) < 0 {
		return s
	}
	return strings.ReplaceAll(strings.ToValidUTF8(s, "\uFFFD"), "\x00", "\uFFFD")
}

// toJSON converts an AMQP value for JSON. same reports whether fromJSON restores both value and type.
func toJSON(value any) (as any, same bool) {
	switch v := value.(type) {
	case nil, bool, int32:
		return v, true
	case int64:
		return v, v != int64(int32(v))
	case string:
		return sanitizeForPostgres(v), sanitizeForPostgres(v) == v
	case float64:
		if size := math.Abs(v); size != 0 && !(size > 1e-15 && size < 1e15) { // very small or large floats, infinity and NaN become strings
			return strconv.FormatFloat(v, 'g', -1, 64), false
		}
		text := strconv.FormatFloat(v, 'f', -1, 64)
		if !strings.Contains(text, ".") {
			text += ".0"
		}
		return jsontext.Value(text), v != 0 || !math.Signbit(v)
	case float32:
		return strconv.FormatFloat(float64(v), 'g', -1, 32), false
	case codec.Decimal:
		return strconv.FormatFloat(float64(v.Value)/math.Pow10(int(v.Scale)), 'g', -1, 64), false
	case codec.Timestamp:
		return uint64(v), false
	case []any:
		list := make([]any, len(v))
		same = true
		for i, one := range v {
			var also bool
			list[i], also = toJSON(one)
			same = same && also
		}
		return list, same
	case codec.Table:
		fields := make(map[string]any, len(v))
		same = true
		for _, f := range v {
			one, also := toJSON(f.Value)
			fields[sanitizeForPostgres(f.Name)] = one
			same = same && also && sanitizeForPostgres(f.Name) == f.Name
		}
		return fields, same && len(fields) == len(v)
	default: // smaller and unsigned integers, and bytes, which become base64
		return v, false
	}
}

// normalizeForMatch normalizes a value for matching in a headers exchange, and reports whether the result differs from
// toJSON's. RabbitMQ treats bytes and strings alike, and both float sizes.
func normalizeForMatch(value any) (as any, differs bool) {
	switch v := value.(type) {
	case []byte:
		if text := string(v); len(v) <= maxMatchValueBytes && sanitizeForPostgres(text) == text {
			return text, true
		}
	case string:
		if len(v) <= maxMatchValueBytes && sanitizeForPostgres(v) != v {
			return []byte(v), true
		}
	case float32:
		return float64(v), true
	}
	return value, false
}

// maxMatchValueBytes is the maximum size of a binary header value that is also stored in a normalized form, so that headers
// exchanges can treat bytes and strings alike. A larger value matches only a binding value of the same type.
const maxMatchValueBytes = 4 << 10

// fromJSON decodes the next JSON value as a value for an AMQP field table.
func fromJSON(d *jsontext.Decoder) (any, error) {
	token, err := d.ReadToken()
	if err != nil {
		return nil, err
	}
	switch token.Kind() {
	case jsontext.KindBeginObject:
		t := codec.Table{}
		for d.PeekKind() != jsontext.KindEndObject {
			name, err := d.ReadToken()
			if err != nil {
				return nil, err
			}
			f := codec.Field{Name: name.String()}
			if f.Value, err = fromJSON(d); err != nil {
				return nil, err
			}
			t = append(t, f)
		}
		_, err = d.ReadToken()
		return t, err
	case jsontext.KindBeginArray:
		list := []any{}
		for d.PeekKind() != jsontext.KindEndArray {
			value, err := fromJSON(d)
			if err != nil {
				return nil, err
			}
			list = append(list, value)
		}
		_, err = d.ReadToken()
		return list, err
	case jsontext.KindNumber:
		return parseJSONNumber(token.String()), nil
	case jsontext.KindString:
		return token.String(), nil
	case jsontext.KindNull:
		return nil, nil
	default:
		return token.Kind() == jsontext.KindTrue, nil
	}
}

func parseJSONNumber(text string) any {
	n, err := strconv.ParseInt(text, 10, 64)
	switch {
	case err != nil:
		float, _ := strconv.ParseFloat(text, 64) // a number out of range becomes infinity
		return float
	case n == int64(int32(n)):
		return int32(n)
	default:
		return n
	}
}
