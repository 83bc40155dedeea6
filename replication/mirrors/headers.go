package mirrors

import (
	"encoding/json"
	"slices"
	"strings"
	"unicode"
)

const positionHeader = "Leat-Position"

type header struct{ name, value string }

// headers returns all headers of a copy. A text header keeps its name if the target can carry it. All others are in
// Leat-Headers, as JSON.
func (m *message) headers(carries func(header) bool) []header {
	list := append(slices.Clip(m.own), header{positionHeader, m.position.String()})
	var rest map[string]json.RawMessage
	if len(m.published) == 0 || json.Unmarshal(m.published, &rest) != nil {
		return list // stored headers are always a JSON object
	}
	for name, value := range rest {
		h := header{name: name}
		if value[0] == '"' && json.Unmarshal(value, &h.value) == nil && carries(h) {
			list = append(list, h)
			delete(rest, name)
		}
	}
	if len(rest) == 0 {
		return list
	}
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false) // escapes could exceed JetStream's limit of 64 KiB
	_ = encoder.Encode(rest)     // cannot fail: the values came from JSON
	return append(list, header{"Leat-Headers", strings.ReplaceAll(strings.TrimSpace(text.String()), "Nats-", `Nats\u002d`)})
}

// isPlain reports whether a header is one line of text, under a name that means nothing to the mirror or to NATS.
func isPlain(h header) bool {
	lower := strings.ToLower(h.name)
	return h.name != "" && !strings.HasPrefix(lower, "nats-") && !strings.HasPrefix(lower, "leat-") && lower != "content-type" &&
		!strings.ContainsFunc(h.name, func(r rune) bool { return r <= ' ' || r >= unicode.MaxASCII || r == ':' }) &&
		strings.TrimSpace(h.value) == h.value && !strings.ContainsFunc(h.value, unicode.IsControl)
}

// fitsNATS also requires the name to be an HTTP token. Older servers look for their own headers anywhere in the header
// block, and clients take an empty message with a Status for a control message.
func (m *message) fitsNATS(h header) bool {
	return isPlain(h) && !strings.ContainsAny(h.name, `"(),/;<=>?@[\]{}`) && !strings.Contains(h.name+" "+h.value, "Nats-") &&
		(h.name != "Status" || len(m.payload) > 0)
}
