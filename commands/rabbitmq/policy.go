package rabbitmq

import (
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"leat/commands/internal/check"
	"leat/eventstore/spec"
)

// policyKeys are the keys of a RabbitMQ policy definition that Leat implements.
var policyKeys = strings.Fields(`alternate-exchange consumer-timeout dead-letter-exchange dead-letter-routing-key delivery-limit expires
	delayed-retry-type delayed-retry-min delayed-retry-max max-age max-length max-length-bytes message-ttl overflow`)

// ignoredKeys are arguments and policy keys about how RabbitMQ stores and replicates a queue.
var ignoredKeys = strings.Fields(`queue-mode queue-version queue-master-locator queue-leader-locator quorum-initial-group-size
	quorum-target-group-size target-group-size initial-cluster-size stream-max-segment-size-bytes stream-filter-size-bytes
	max-in-memory-length max-in-memory-bytes ha-mode ha-params ha-sync-mode ha-sync-batch-size ha-promote-on-shutdown
	ha-promote-on-failure dead-letter-strategy member-placement-tag`)

type policy struct {
	name, applyTo string
	priority      int
	matches       Pattern
	definition    map[string]any
}

func newPolicy(name string, s spec.VHostPolicy) (p policy, invalid *ArgumentError) {
	matches, err := Compile(s.Pattern)
	p = policy{name, cmp.Or(s.ApplyTo, "all"), s.Priority, matches, ParseArguments(s.Definition)}
	switch {
	case err != nil:
		return p, &ArgumentError{"pattern", err.Error()}
	case !slices.Contains([]string{"all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"}, p.applyTo):
		return p, &ArgumentError{"applyTo", "must be all, queues, classic_queues, quorum_queues, streams or exchanges"}
	case p.definition == nil || len(s.Definition) > check.MaxHeaders || check.Headers(s.Definition) != nil:
		return p, &ArgumentError{"definition", "must be an object of policy keys"}
	}
	for _, key := range slices.Sorted(maps.Keys(p.definition)) {
		if rule := policyEntryError(key, p.definition[key]); rule != "" {
			return p, &ArgumentError{"definition." + key, rule}
		}
	}
	return p, nil
}

// policyEntryError says what is wrong with an entry of a definition, or returns "".
func policyEntryError(key string, value any) string {
	arguments := map[string]any{"x-dead-letter-exchange": "x", "x-dead-letter-routing-key": "k"} // placeholders, since either dead-letter argument may be invalid without the other
	switch {
	case slices.Contains(ignoredKeys, key):
		return ""
	case !slices.Contains(policyKeys, key):
		return "is not supported"
	case key == "consumer-timeout":
		if n, ok := value.(int64); !ok || n < 0 {
			return "must be a number of milliseconds"
		}
	case strings.HasPrefix("x-"+key, delayedRetryPrefix): // the queue's own arguments may supply the other keys
		arguments = map[string]any{delayedRetryType: "all", delayedRetryMin: 1}
		arguments["x-"+key] = value
		return cmp.Or(delayedRetryFault(arguments), &ArgumentError{}).Rule
	case key == "max-age":
		arguments[queueTypeKey] = stream
	case key == alternateExchangeKey:
		key = "dead-letter-exchange" // an alternate exchange is validated like a dead-letter exchange
	}
	arguments["x-"+key] = value
	if _, _, invalid := Queue("/", arguments); invalid != nil {
		return invalid.Rule
	}
	return ""
}

// ParseArguments reads a JSON object, with int64 for whole numbers. It returns nil for other text.
func ParseArguments(text json.RawMessage) (arguments map[string]any) {
	var texts map[string]json.RawMessage
	if json.Unmarshal(text, &arguments) != nil || json.Unmarshal(text, &texts) != nil {
		return nil
	}
	for name, value := range arguments {
		n, isNumber := value.(float64)
		if exact, err := strconv.ParseInt(string(texts[name]), 10, 64); err == nil {
			arguments[name] = exact
		} else if isNumber && n == math.Trunc(n) && math.Abs(n) < 1<<63 {
			arguments[name] = int64(n)
		}
	}
	return arguments
}

// policyOf returns the policy that applies, or the zero value. As in RabbitMQ, a policy does not match a queue whose
// type rejects one of its keys.
func (v VHost) policyOf(at Address, kind string) policy {
	classes := []string{"all", "queues", queueTypes[kind].applyTo}
	rejected := queueTypes[kind].unsupportedPolicyKeys
	if at.Exchange {
		classes = []string{"all", "exchanges"}
		rejected = nil
	}
	for _, p := range v.policies {
		unfit := slices.ContainsFunc(rejected, func(key string) bool { return p.definition[key] != nil })
		if slices.Contains(classes, p.applyTo) && !unfit && p.matches(at.Name) {
			return p
		}
	}
	return policy{}
}

// merge combines a queue's declared arguments with the policy. Where both set a value, the policy wins for streams and
// for the overflow and the delayed retry type of quorum queues. In other cases the lower value wins if both are numbers,
// and the declared argument wins if not.
func (p policy) merge(arguments map[string]any, kind string) map[string]any {
	merged := map[string]any{}
	maps.Copy(merged, arguments)
	for key, value := range p.definition {
		if kind != quorum && strings.HasPrefix("x-"+key, delayedRetryPrefix) {
			continue
		}
		policyWins := kind == stream || kind == quorum && key == "overflow" || "x-"+key == delayedRetryType
		own, isNumber := merged["x-"+key].(int64)
		limit, _ := value.(int64)
		lower := isNumber && uint64(limit) < uint64(own) // compared as unsigned, so that a negative (unlimited) value is the highest
		if value != nil && (merged["x-"+key] == nil || lower || policyWins) {
			merged["x-"+key] = value
		}
	}
	return merged
}

// policyArguments returns, as JSON, the queue arguments that a policy changes to or from a value that Leat's channel
// settings cannot express, such as a maximum length of 0.
func policyArguments(declared, merged map[string]any) json.RawMessage {
	special := map[string]any{
		"x-max-length": int64(0), "x-max-length-bytes": int64(0), "x-overflow": "reject-publish-dlx", "x-dead-letter-routing-key": "",
	}
	if DeadLettersByKey(merged) {
		special["x-dead-letter-exchange"] = ""
	}
	changed := map[string]any{}
	for name, value := range special {
		if (declared[name] == value) != (merged[name] == value) {
			changed[name] = merged[name]
		}
	}
	for _, name := range delayedRetryArguments {
		if !reflect.DeepEqual(declared[name], merged[name]) {
			changed[name] = merged[name]
		}
	}
	if len(changed) == 0 {
		return nil
	}
	text, _ := json.Marshal(changed) // cannot fail: the values were decoded from JSON
	return text
}
