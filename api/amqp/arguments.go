package amqp

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/spec"
)

// declareAttributes holds the parameters with which a client declared a queue or exchange. They are stored with the channel,
// because a redeclaration must be equivalent.
type declareAttributes struct {
	VHost      string         `json:"vhost,omitempty"`
	Durable    bool           `json:"durable"`
	Exclusive  bool           `json:"exclusive,omitempty"`
	AutoDelete bool           `json:"autoDelete,omitempty"`
	Internal   bool           `json:"internal,omitempty"`
	Arguments  map[string]any `json:"arguments,omitempty"`
	// Fallback is the channel of a queue's dead-letter exchange, or of an exchange's alternate exchange. It may not
	// exist yet.
	Fallback string `json:"fallback,omitempty"`
	// PolicyArguments holds the argument values that a RabbitMQ policy imposes, where no Leat setting can express them.
	PolicyArguments json.RawMessage `json:"policyArguments,omitempty"`
	Keyed           bool            `json:"keyed,omitempty"`      // all bindings of this headers exchange store their routing keys
	Owner           string          `json:"owner,omitempty"`      // id of the broker whose connection has the exclusive queue
	Connection      string          `json:"connection,omitempty"` // id of the owning connection
}

// parseAttributes parses the AMQP attributes stored with a channel. A channel that was not declared over AMQP has none,
// and is treated as durable.
func parseAttributes(text json.RawMessage) (a declareAttributes) {
	if text == nil {
		return declareAttributes{Durable: true}
	}
	_ = json.Unmarshal(text, &a) // cannot fail: this package wrote the JSON
	return a
}

func (a declareAttributes) json() json.RawMessage {
	text, _ := json.Marshal(a) // all values can be marshaled
	return text
}

// comparableArguments converts the arguments of a declaration, so that they can be compared with stored ones.
func comparableArguments(t codec.Table) map[string]any {
	if len(t) == 0 {
		return nil
	}
	value, _ := toJSON(t)
	text, _ := json.Marshal(value)
	return rabbitmq.ParseArguments(text)
}

// checkEquivalent returns an AMQP error if a redeclaration is not equivalent to the original.
func (a declareAttributes) checkEquivalent(declared declareAttributes, what rabbitmq.Address) error {
	flag := func(name string, received, current bool) error {
		if received == current {
			return nil
		}
		return newFault(preconditionFailed, "inequivalent arg '%s' for %s: received '%t' but current is '%t'", name, what, received, current)
	}
	if a.Exclusive != declared.Exclusive {
		return newFault(resourceLocked, "cannot obtain exclusive access to %s: it was declared with exclusive=%t", what, declared.Exclusive)
	}
	for _, err := range []error{
		flag("durable", a.Durable && !a.Exclusive, declared.Durable && !declared.Exclusive), flag("auto_delete", a.AutoDelete, declared.AutoDelete),
		flag("internal", a.Internal, declared.Internal),
	} {
		if err != nil {
			return err
		}
	}
	if name := rabbitmq.Inequivalent(what.Exchange, parseAttributes(a.json()).Arguments, declared.Arguments); name != "" {
		return newFault(preconditionFailed, "inequivalent arg '%s' for %s: received %s but current is %s",
			name, what, formatArgument(a.Arguments[name]), formatArgument(declared.Arguments[name]))
	}
	return nil
}

// warnAboutArguments logs the arguments that have no effect. AMQP has no way to tell the client.
func (c *connection) warnAboutArguments(channel string, warnings []string) {
	if len(warnings) > 0 {
		c.server.Logger.Warn("AMQP arguments are ignored", "channel", channel, "actor", c.actor, "warnings", warnings)
	}
}

// redeclarationWarnings names the delayed retry arguments that a redeclaration tries to change. RabbitMQ refuses that, but
// programs rely on Leat's accepting it.
func (a declareAttributes) redeclarationWarnings(declared declareAttributes) (warnings []string) {
	for name, value := range parseAttributes(a.json()).Arguments {
		if strings.HasPrefix(name, "x-delayed-retry-") && !deepEqual(value, declared.Arguments[name]) {
			warnings = append(warnings, name+" has no effect: the queue exists with "+formatArgument(declared.Arguments[name]))
		}
	}
	return warnings
}

// consumerWarnings is rabbitmq.Warnings for the arguments of basic.consume. Leat has no mirrored queues, so there is no
// failover on which to cancel.
func consumerWarnings(arguments codec.Table) (warnings []string) {
	for _, f := range arguments {
		if strings.HasPrefix(f.Name, "x-") && !slices.Contains([]string{"x-priority", "x-stream-offset", "x-cancel-on-ha-failover"}, f.Name) {
			warnings = append(warnings, f.Name+" has no equivalent")
		}
	}
	return warnings
}

func formatArgument(value any) string {
	if value == nil {
		return "none"
	}
	return fmt.Sprintf("the value '%v'", value)
}

// integerOf converts any integer type to int64.
func integerOf(value any) (int64, bool) {
	v := reflect.ValueOf(value)
	switch {
	case !v.IsValid():
		return 0, false
	case v.CanInt():
		return v.Int(), true
	case v.CanUint():
		return int64(v.Uint()), v.Type() != reflect.TypeFor[codec.Timestamp]()
	default:
		return 0, false
	}
}

// rabbitMQArguments converts arguments for package rabbitmq.
func rabbitMQArguments(arguments codec.Table) map[string]any {
	values := map[string]any{}
	for _, field := range slices.Backward(arguments) { // if a name repeats, its first value wins
		values[field.Name] = field.Value
		if n, ok := integerOf(field.Value); ok {
			values[field.Name] = n
		}
	}
	return values
}

// normalizeBindingArguments normalizes the arguments of a binding to the form in which a headers exchange matches them.
func normalizeBindingArguments(arguments codec.Table) codec.Table {
	values := slices.Clone(arguments)
	for i, f := range values {
		if f.Name != "x-match" { // x-match must be a string
			values[i].Value, _ = normalizeForMatch(f.Value)
		}
	}
	return values
}

// bindingMatchRule converts a binding's key and arguments to the match rule of a link.
func bindingMatchRule(source commands.Declared, key string, arguments codec.Table) (spec.Match, error) {
	var values map[string]json.RawMessage
	table, _ := toJSON(arguments)
	text, err := json.Marshal(table)
	if err == nil {
		err = json.Unmarshal(text, &values)
	}
	if err != nil {
		return spec.Match{}, err
	}
	match, err := rabbitmq.Match(source.Type, key, values)
	if err != nil {
		err = newFault(preconditionFailed, "%v", err)
	}
	return rabbitmq.Keyed(match, parseAttributes(source.AMQP).VHost, key), err
}
