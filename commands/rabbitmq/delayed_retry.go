package rabbitmq

import (
	"fmt"
	"regexp"
	"slices"
)

// The arguments of RabbitMQ 4.3 that hold a requeued message back. They have no channel setting, so
// leat_core.delayed_retry reads them where they are stored.
const (
	delayedRetryPrefix = "x-delayed-retry-"
	delayedRetryType   = delayedRetryPrefix + "type"
	delayedRetryMin    = delayedRetryPrefix + "min"
	delayedRetryMax    = delayedRetryPrefix + "max"
)

var (
	delayedRetryArguments = []string{delayedRetryType, delayedRetryMin, delayedRetryMax}
	delayedRetryTypes     = []string{"all", "failed", "returned", "disabled"}
	retryDelayPattern     = regexp.MustCompile(`^[1-9][0-9]{0,11}$`) // as in leat_core.delayed_retry
)

// delayedRetryFault returns the first delayed retry argument that has no effect, or nil.
func delayedRetryFault(arguments map[string]any) *ArgumentError {
	kind, _ := arguments[delayedRetryType].(string)
	if arguments[delayedRetryType] != nil && !slices.Contains(delayedRetryTypes, kind) {
		return &ArgumentError{delayedRetryType, "must be all, failed, returned or disabled"}
	}
	for _, name := range []string{delayedRetryMin, delayedRetryMax} {
		switch value := arguments[name]; {
		case value == nil:
		case !retryDelayPattern.MatchString(fmt.Sprint(value)):
			return &ArgumentError{name, "must be a positive number of milliseconds"}
		case kind == "":
			return &ArgumentError{name, "needs " + delayedRetryType}
		}
	}
	if kind != "" && kind != "disabled" && arguments[delayedRetryMin] == nil {
		return &ArgumentError{delayedRetryType, "needs " + delayedRetryMin}
	}
	return nil
}
