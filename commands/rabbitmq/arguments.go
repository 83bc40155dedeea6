package rabbitmq

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"leat/commands/internal/check"
	"leat/eventstore/spec"
)

// ArgumentError describes an invalid argument.
type ArgumentError struct {
	Name string // such as x-message-ttl
	Rule string // such as "must be a text"
}

func (e *ArgumentError) Error() string { return e.Name + " " + e.Rule }

// Queue translates the arguments of a queue, whose integers must be int64. fallback is the channel of its
// dead-letter exchange, which may not exist yet, or "".
func Queue(vhost string, arguments map[string]any) (channel spec.ChannelSpec, fallback string, invalid *ArgumentError) {
	s := argumentParser{arguments: maps.Clone(arguments)}
	channel, fallback = s.translateQueue(vhost)
	if len(s.invalid) > 0 {
		invalid = &s.invalid[0]
	}
	return channel, fallback, invalid
}

// Warnings describes the arguments of a queue or an exchange that Leat accepts but that have no effect, in order of their names. It
// leaves out those about RabbitMQ's storage, and those without the prefix x-, which applications use for their own notes.
func Warnings(exchange bool, arguments map[string]any) (warnings []string) {
	s := argumentParser{arguments: maps.Clone(arguments)}
	if exchange {
		delete(s.arguments, delayedTypeKey)
	} else {
		s.translateQueue("/")
	}
	for _, e := range s.ineffective {
		warnings = append(warnings, e.Name+" has no effect: it "+e.Rule)
	}
	for name := range s.arguments {
		if key, ok := strings.CutPrefix(name, "x-"); ok && !slices.Contains(ignoredKeys, key) {
			warnings = append(warnings, name+" has no equivalent")
		}
	}
	slices.Sort(warnings)
	return warnings
}

// Match translates the routing key and arguments of a binding to an exchange of this type.
func Match(exchangeType, key string, arguments map[string]json.RawMessage) (m spec.Match, err error) {
	switch exchangeType {
	case spec.Direct:
		return spec.Match{Type: spec.MatchExact, Pattern: &key}, nil
	case spec.Topic:
		return spec.Match{Type: spec.MatchTopic, Pattern: &key}, nil
	case spec.Fanout:
		return spec.Match{Type: spec.MatchAll}, nil
	}
	given := spec.AllHeaders
	if text := arguments["x-match"]; text != nil {
		err = json.Unmarshal(text, &given)
	}
	mode, withX := strings.CutSuffix(given, "-with-x")
	if err != nil || mode != spec.AllHeaders && mode != spec.AnyHeader {
		return m, fmt.Errorf("invalid x-match field value %s; expected all, any, all-with-x or any-with-x", arguments["x-match"])
	}
	wanted := map[string]json.RawMessage{}
	for name, value := range arguments {
		if name != "x-match" && (withX || !strings.HasPrefix(name, "x-")) {
			wanted[name] = value
		}
	}
	headers, err := json.Marshal(wanted)
	return spec.Match{Type: spec.MatchHeaders, Mode: mode, Headers: headers}, err
}

// ParseAge reads an age as RabbitMQ writes it: 7D, for example.
func ParseAge(text string) (time.Duration, bool) {
	if text == "" {
		return 0, false
	}
	unit := map[string]time.Duration{
		"Y": 365 * 24 * time.Hour, "M": 30 * 24 * time.Hour, "D": 24 * time.Hour, "h": time.Hour, "m": time.Minute, "s": time.Second,
	}[text[len(text)-1:]]
	n, err := strconv.ParseInt(strings.TrimSpace(text[:len(text)-1]), 10, 64)
	if err != nil || unit == 0 || n < 0 || n > math.MaxInt64/int64(unit) {
		return 0, false
	}
	return time.Duration(n) * unit, true
}

const (
	// deadLetterRetention is how long a queue keeps the dead letters that RabbitMQ would discard.
	deadLetterRetention = spec.Duration(7 * 24 * time.Hour)
	maxDeliveryLimit    = 999_999
	quorumHighPriority  = 5 // quorum queues treat this and all higher priorities alike
)

// argumentParser consumes the arguments of a queue. An invalid argument is recorded and counts as absent.
type argumentParser struct {
	arguments   map[string]any // the arguments not yet translated
	invalid     []ArgumentError
	ineffective []ArgumentError // invalid too, but RabbitMQ does not refuse them
}

func (s *argumentParser) fail(name, rule string) {
	s.invalid = append(s.invalid, ArgumentError{name, rule})
}

func takeArgument[T any](s *argumentParser, name, rule string) *T {
	value := s.arguments[name]
	delete(s.arguments, name)
	if v, ok := value.(T); ok {
		return &v
	}
	if value != nil {
		s.fail(name, rule)
	}
	return nil
}

func (s *argumentParser) takeText(name string) *string {
	return takeArgument[string](s, name, "must be a text")
}

func (s *argumentParser) takeNumber(name string, least, most int64) *int64 {
	rule := fmt.Sprintf("must be a number from %d to %d", least, most)
	n := takeArgument[int64](s, name, rule)
	if n != nil && (*n < least || *n > most) {
		s.fail(name, rule)
		return nil
	}
	return n
}

func (s *argumentParser) takeMilliseconds(name string, least int64) *spec.Duration {
	n := s.takeNumber(name, least, check.MaxAhead.Milliseconds())
	if n == nil {
		return nil
	}
	return new(spec.Duration(time.Duration(max(*n, 1)) * time.Millisecond)) // at least 1 ms, because 0 would mean no limit in Leat
}

// takeTimeout reads a processing timeout. RabbitMQ does not validate this argument, so another kind of value is no error, and
// stays untranslated. Clients use 0 or a huge number for no timeout.
func (s *argumentParser) takeTimeout(name string) *spec.Duration {
	n, ok := s.arguments[name].(int64)
	if !ok || n < 0 {
		return nil
	}
	delete(s.arguments, name)
	if n == 0 || n > check.MaxAhead.Milliseconds() {
		return new(spec.Duration)
	}
	return new(spec.Duration(max(time.Duration(n)*time.Millisecond, check.MinLease)))
}

func (s *argumentParser) takeDelayedRetry() {
	if fault := delayedRetryFault(s.arguments); fault != nil {
		s.ineffective = append(s.ineffective, *fault)
	}
	for _, name := range delayedRetryArguments {
		delete(s.arguments, name)
	}
}

// takeLengthLimit reads a queue length limit. In Leat 0 means unlimited, so a limit of 0 is stored as 1, and leat_core.excess
// checks the original argument.
func (s *argumentParser) takeLengthLimit(name string) *int64 {
	n := s.takeNumber(name, 0, math.MaxInt64)
	if n == nil {
		return nil
	}
	return new(min(max(*n, 1), 1<<53))
}

func (s *argumentParser) translateQueue(vhost string) (c spec.ChannelSpec, fallback string) {
	kind := *cmp.Or(s.takeText("x-queue-type"), new("classic"))
	switch kind {
	case "stream":
		c.Kind = spec.Stream
		c.Policy.Retention = s.translateRetention()
		return c, ""
	case "classic", "quorum":
	default:
		s.fail("x-queue-type", "must be classic, quorum or stream")
	}
	s.translatePolicy(&c.Policy, kind)
	fallback = s.translateDeadLetters(&c.Policy, Prefix(vhost))
	return c, fallback
}

// translatePolicy translates the arguments of a queue. The defaults are those of RabbitMQ.
func (s *argumentParser) translatePolicy(p *spec.PolicyPatch, kind string) {
	takeArgument[bool](s, "x-single-active-consumer", "must be true or false") // only validated here; AMQP consumers read it from the stored arguments
	p.MaxDeliveries = new(0)
	if limit := s.takeNumber("x-delivery-limit", math.MinInt64, math.MaxInt64); limit != nil && *limit >= 0 {
		p.MaxDeliveries = new(int(min(*limit, maxDeliveryLimit)) + 1) // RabbitMQ counts redeliveries, not deliveries
	} else if limit == nil && kind == "quorum" {
		p.MaxDeliveries = new(21)
	}
	p.MaxPriority = new(0)
	if kind == quorum {
		p.MaxPriority = new(quorumHighPriority)
	}
	if most := s.takeNumber("x-max-priority", 0, check.AMQPPriority); most != nil {
		p.MaxPriority = new(max(int(*most), 1)) // in RabbitMQ, a maximum of 0 still gives two priority levels
	}
	p.MessageTTL = s.takeMilliseconds("x-message-ttl", 0)
	p.DeleteAfter = s.takeMilliseconds("x-expires", 1)
	p.ProcessingTimeout = s.takeTimeout("x-consumer-timeout")
	s.takeDelayedRetry()
	p.DeadLetterRetention = new(deadLetterRetention)
	p.Limit.Messages = s.takeLengthLimit("x-max-length")
	p.Limit.Bytes = s.takeLengthLimit("x-max-length-bytes")
	if p.Limit.Messages != nil || p.Limit.Bytes != nil {
		p.Limit.Overflow = new("dropOldest")
	}
	switch overflow := s.takeText("x-overflow"); {
	case overflow == nil || *overflow == "drop-head":
	case *overflow == "reject-publish" || *overflow == "reject-publish-dlx":
		p.Limit.Overflow = new("reject")
	default:
		s.fail("x-overflow", "must be drop-head, reject-publish or reject-publish-dlx")
	}
}

// translateRetention translates the arguments of a stream.
func (s *argumentParser) translateRetention() (r spec.RetentionPatch) {
	r.Bytes = s.takeNumber("x-max-length-bytes", 0, 1<<53)
	if text := s.takeText("x-max-age"); text != nil {
		age, ok := ParseAge(*text)
		if !ok {
			s.fail("x-max-age", "must be an age such as 7D")
		}
		r.Age = new(spec.Duration(age))
	}
	return r
}

// translateDeadLetters returns where the dead letters of a queue go. That channel may be declared later.
func (s *argumentParser) translateDeadLetters(p *spec.PolicyPatch, prefix string) (fallback string) {
	to := s.takeText("x-dead-letter-exchange")
	key := s.takeText("x-dead-letter-routing-key")
	switch {
	case to == nil && key != nil:
		s.fail("x-dead-letter-routing-key", "goes with x-dead-letter-exchange only")
	case to == nil:
	case *to == "" && key == nil: // default exchange: each dead letter goes to the queue that its routing key names
		p.DeadLetterExpired = new(true)
		p.DeadLetterKeep = new(false)
	case *to == "" && *key == "": // dead letters would go to the queue named "", which cannot exist
	case *to == "":
		fallback = prefix + *key
	default:
		fallback = prefix + *to + exchangeSuffix
	}
	if fallback != "" {
		p.DeadLetterExpired = new(true)
		p.DeadLetterKeep = new(false)
		p.DeadLetterKey = key
	}
	return fallback
}

// DeadLettersByKey reports whether a queue with these stored arguments sends each dead letter to the queue that its routing
// key names. That may be any queue of the virtual host. leat_core.dead_letters_by_key applies the rule.
func DeadLettersByKey(arguments map[string]any) bool {
	return arguments["x-dead-letter-exchange"] == "" && arguments["x-dead-letter-routing-key"] == nil
}
