package spec

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"maps"
	"math/big"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"leat/eventstore/wire"
)

// Settings are the values of a declaration in JSON, by their paths, such as policy.retry.jitter.
type Settings map[string]string

// storedJSONOptions writes durations with the precision of the database.
var storedJSONOptions = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsonv2.WithMarshalers(jsonv2.MarshalToFunc(func(to *jsontext.Encoder, d Duration) error {
	return to.WriteToken(jsontext.String(time.Duration(d).Round(time.Microsecond).String()))
})))

// SettingsOf flattens a declaration into a map from JSON paths to values. It panics if v cannot be encoded as JSON.
func SettingsOf(v any) Settings {
	text, err := jsonv2.Marshal(v, storedJSONOptions)
	if err != nil {
		panic(fmt.Errorf("read the settings of %T: %w", v, err))
	}
	s := Settings{}
	s.add("", text)
	return s
}

func (s Settings) add(path string, value json.RawMessage) {
	var members map[string]json.RawMessage
	if value[0] != '{' || json.Unmarshal(value, &members) != nil {
		s[path] = canonicalJSON(value)
	}
	for name, member := range members {
		s.add(strings.TrimPrefix(path+"."+name, "."), member)
	}
}

// Until returns the changes from s to other settings, ordered by path.
func (s Settings) Until(to Settings) (changes []SettingChange) {
	if maps.Equal(s, to) {
		return nil
	}
	paths := Settings{}
	maps.Copy(paths, s)
	maps.Copy(paths, to)
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		if s[path] != to[path] {
			changes = append(changes, SettingChange{Setting: path, From: json.RawMessage(s[path]), To: json.RawMessage(to[path])})
		}
	}
	return changes
}

// canonicalJSON returns JSON without white space, and with the members of objects in order.
func canonicalJSON(value []byte) string {
	v := jsontext.Value(value).Clone()
	_ = v.Canonicalize(jsontext.CanonicalizeRawInts(false), jsontext.CanonicalizeRawFloats(false)) // invalid JSON is left unchanged
	if !bytes.ContainsAny(v, "eE-") || len(v) > maxExpandedJSONBytes {
		return string(v)
	}
	return stringOrNumberPattern.ReplaceAllStringFunc(string(v), formatJSONBNumber)
}

// maxExpandedJSONBytes is the longest JSON in which numbers such as 1e9 are written out in full, which could multiply its size.
// It equals the maximum size of message headers.
const maxExpandedJSONBytes = 32 << 10

var stringOrNumberPattern = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|-?[\d.]+(?:[eE][+-]?\d+)?`)

// formatJSONBNumber writes a number as jsonb returns it: without an exponent, and without the sign of a zero.
func formatJSONBNumber(token string) string {
	const maxDigits = 400 // maximum number of digits, and maximum exponent
	if token[0] == '"' || len(token) > maxDigits {
		return token
	}
	digits, exponent, _ := strings.Cut(strings.ToLower(token), "e")
	_, fraction, _ := strings.Cut(digits, ".")
	if power, err := strconv.Atoi(cmp.Or(exponent, "0")); err == nil && power >= -maxDigits && power <= maxDigits {
		if n, ok := new(big.Rat).SetString(token); ok {
			return n.FloatString(max(0, len(fraction)-power))
		}
	}
	return token
}

// Settings returns all settings of the schedule. JSON that differs only in its formatting is equal.
func (s ScheduleSpec) Settings() Settings {
	s.Payload = unlessPlaceholder(s.Payload, s.PayloadBase64)
	if s.PayloadBase64 != nil && sameJSON(s.Payload, s.PayloadBase64) { // both are set if copied from an API response; only the exact bytes are stored
		s.Payload = nil
		s.ContentType = cmp.Or(s.ContentType, ContentJSON)
	}
	if s.PayloadBase64 != nil {
		s.ContentType = cmp.Or(s.ContentType, ContentBytes)
	}
	if s.Payload == nil && wire.NewContent(s.PayloadBase64, ContentJSON, nil).Payload != nil { // the database does not record whether Payload or PayloadBase64 was used
		s.Payload, s.PayloadBase64 = s.PayloadBase64, nil
	}
	payload := canonicalJSON(s.Payload)
	headers := canonicalJSON(s.Headers)
	if headers == "null" || headers == "{}" {
		headers = ""
	}
	if s.Overlap == "allow" {
		s.Overlap = ""
	}
	s.Zone = cmp.Or(s.Zone, "UTC")
	s.ContentType = cmp.Or(s.ContentType, ContentJSON)
	s.Payload = nil
	s.Headers = nil
	all := SettingsOf(s)
	all["payload"] = payload
	all["headers"] = headers
	return all
}

// Settings returns the settings of the link that can change.
func (s LinkSpec) Settings() Settings {
	all := map[string]any{"enabled": s.Enabled == nil || *s.Enabled}
	if s.RewriteKey != nil {
		all["rewriteKey"] = s.RewriteKey
	}
	return SettingsOf(all)
}

// Name identifies the link by its channels and its match, whose type must be set.
func (s LinkSpec) Name() string {
	m := s.Match
	name := s.Source + " -> " + s.Target
	if m.Type != "all" {
		name += " " + m.Type
	}
	if m.Pattern != nil {
		name += fmt.Sprintf(" %q", *m.Pattern)
	}
	if headers := canonicalJSON(m.Headers); headers != "" && headers != "null" {
		name += " " + cmp.Or(m.Mode, "all") + " " + headers
	}
	return name
}

// DefaultMatch returns the default match type for links from an exchange of the given type. Pass "" for a queue or
// stream.
func DefaultMatch(exchangeType string) string {
	switch exchangeType {
	case "direct":
		return "exact"
	case "topic", "headers":
		return exchangeType
	default:
		return "all"
	}
}
