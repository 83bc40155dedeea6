package amqp_test

import (
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
)

// table gives values their types, which they would lose in JSON: numbers are int64, and text such as "(int8)5" is a cast.
func table(from map[string]any) rabbit.Table {
	if from == nil {
		return nil
	}
	to := rabbit.Table{}
	for key, value := range from {
		to[expand(key)] = typed(value)
	}
	return to
}

func typed(value any) any {
	switch v := value.(type) {
	case int:
		return int64(v)
	case float64:
		return int64(v)
	case rabbit.Table:
		return table(v)
	case map[string]any:
		return table(v)
	case []any:
		list := make([]any, len(v))
		for i, one := range v {
			list[i] = typed(one)
		}
		return list
	case string:
		return cast(v)
	default:
		return value
	}
}

func cast(text string) any {
	kind, rest, _ := strings.Cut(text, ")")
	n, _ := strconv.ParseInt(rest, 10, 64)
	f, _ := strconv.ParseFloat(rest, 64)
	value, ok := map[string]any{
		"(int8": int8(n), "(uint8": uint8(n), "(int16": int16(n), "(uint16": uint16(n), "(int32": int32(n), "(uint32": uint32(n), "(int64": n,
		"(float32": float32(f), "(float64": f, "(time": time.Unix(n, 0),
		"(bytes": []byte(rest), "(latin1": rest + "\xe9",
	}[kind]
	if !ok {
		return expand(text)
	}
	return value
}

// expand turns "(long)300" into text of that length.
func expand(text string) string {
	if digits, ok := strings.CutPrefix(text, "(long)"); ok {
		n, _ := strconv.Atoi(digits)
		return strings.Repeat("0123456789", n/10+1)[:n]
	}
	return text
}

func timeOf(seconds string) time.Time {
	n, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.Unix(n, 0)
}

// values prints a value with its type, unless that is int64. It omits the timestamps in x-death.
func values(v any) string {
	switch v := v.(type) {
	case rabbit.Table:
		var fields []string
		for _, key := range slices.Sorted(maps.Keys(v)) {
			if _, death := v[key].(time.Time); death && v["reason"] != nil {
				fields = append(fields, key)
			} else {
				fields = append(fields, strings.Trim(values(key), `"`)+": "+values(v[key]))
			}
		}
		return "{" + strings.Join(fields, ", ") + "}"
	case []any:
		var items []string
		for _, item := range v {
			items = append(items, values(item))
		}
		return "[" + strings.Join(items, ", ") + "]"
	case time.Time:
		return v.UTC().Format(time.RFC3339)
	case string:
		if len(v) > 40 {
			return fmt.Sprintf("%d bytes with CRC %x", len(v), crc32.ChecksumIEEE([]byte(v)))
		}
		return fmt.Sprintf("%q", v)
	case int64, bool, nil:
		return fmt.Sprint(v)
	default:
		return fmt.Sprintf("%T(%v)", v, v)
	}
}
