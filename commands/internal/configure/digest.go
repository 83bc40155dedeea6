package configure

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"leat/eventstore/spec"
)

// digestKeyOrder gives, for each JSON path, the order in which object keys are written when a configuration is hashed.
// Unlisted keys follow alphabetically. Existing databases store these hashes, so this table must never change, not even
// for a new field.
var digestKeyOrder = map[string]string{
	"":            "channels links relays mirrors schedules users",
	"/channels/*": "kind mode type policy",
	"/channels/*/policy": "lease maxDeliveries retry nonRetryable deadLetterExpired dedupWindow priorityAgeing maxPriority " +
		"messageTtl deleteAfter deadLetterTo deadLetterKey deadLetterKeep deadLetterRetention circuit audited " +
		"paused retention limit producers publishRate deliveryRate keyConcurrency",
	"/channels/*/policy/retry":   "strategy baseDelay maxDelay jitter",
	"/channels/*/policy/circuit": "enabled coolDown threshold",
	"/channels/*/policy/limit":   "messages bytes overflow",
	"/links/*":                   "source target match rewriteKey enabled",
	"/links/*/match":             "type pattern headers mode",
	"/relays/*":                  "topic table schema channel key delete every from",
	"/mirrors/*":                 "stream log target from",
	"/schedules/*":               "cron zone channel routingKey payload payloadBase64 contentType headers priority ttl",
	"/users/*":                   "role permissions claims",
}

// userJSONPaths lists the paths of user-supplied JSON, which is hashed without reordering its members.
var userJSONPaths = []string{"/links/*/match/headers", "/schedules/*/payload", "/schedules/*/headers"}

// digestOf identifies a configuration file, regardless of the order of struct fields.
func digestOf(c spec.Configuration) string {
	c.Schedules = maps.Clone(c.Schedules)
	for name, s := range c.Schedules {
		if s.Overlap == "allow" { // spelling out the default makes no new file
			s.Overlap = ""
			c.Schedules[name] = s
		}
	}
	text, err := json.Marshal(c)
	if err != nil {
		panic(err) // cannot happen: the configuration has been parsed
	}
	return fmt.Sprintf("%x", sha256.Sum256(inDigestOrder("", text)))
}

// inDigestOrder rewrites valid, compact JSON in the order of digestKeyOrder.
func inDigestOrder(path string, value json.RawMessage) []byte {
	var (
		items   []json.RawMessage
		members map[string]json.RawMessage
		parts   [][]byte
	)
	switch {
	case slices.Contains(userJSONPaths, path):
		return value
	case value[0] == '[' && json.Unmarshal(value, &items) == nil:
		for _, item := range items {
			parts = append(parts, inDigestOrder(path+"/*", item))
		}
	case value[0] == '{' && json.Unmarshal(value, &members) == nil:
		for _, name := range append(strings.Fields(digestKeyOrder[path]), slices.Sorted(maps.Keys(members))...) {
			below := path + "/" + name
			if strings.Count(path, "/") == 1 { // at this depth, members are user-chosen names of channels, users etc.
				below = path + "/*"
			}
			if member, ok := members[name]; ok {
				quoted, _ := json.Marshal(name) // a string always has a JSON form
				parts = append(parts, fmt.Appendf(quoted, ":%s", inDigestOrder(below, member)))
				delete(members, name)
			}
		}
	default:
		return value
	}
	return slices.Concat([]byte{value[0]}, bytes.Join(parts, []byte{','}), []byte{value[len(value)-1]})
}
