package spec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// alertsOfKinds lists the alerts about streams and exchanges. Those about queues are all others.
var alertsOfKinds = map[string][]string{
	Stream:   {"LeatNoReaders", "LeatStreamLag", "LeatReaderLostMessages", "LeatPointStopped"},
	Exchange: {"LeatUnroutable"},
}

// counterparts names the alert that reports the same state in another kind of channel.
var counterparts = map[string]string{
	"LeatNoConsumers":        "LeatNoReaders",
	"LeatNoReaders":          "LeatNoConsumers",
	"LeatMessagesWait":       "LeatStreamLag",
	"LeatStreamLag":          "LeatMessagesWait",
	"LeatMessagesDropped":    "LeatReaderLostMessages",
	"LeatReaderLostMessages": "LeatMessagesDropped",
}

func kindRaising(alert string) string {
	for kind, alerts := range alertsOfKinds {
		if slices.Contains(alerts, alert) {
			return kind
		}
	}
	return Queue
}

// Warning describes settings that are valid but probably unintended, such as an expected alert that this kind of channel cannot
// raise, or returns "".
func (s ChannelSpec) Warning() string {
	kind := cmp.Or(s.Kind, Queue)
	warnings := []string{s.Policy.Warning()}
	for _, alert := range *cmp.Or(s.Policy.ExpectedAlerts, new([]string)) {
		if raising := kindRaising(alert); raising != kind {
			warnings = append(warnings, fmt.Sprintf("Expecting %s has no effect, because only %ss raise it.", alert, raising), alertAdvice(kind, alert))
		}
	}
	return strings.TrimSpace(strings.Join(warnings, " "))
}

// alertAdvice says what to do instead of expecting an alert that is about another kind of channel.
func alertAdvice(kind, alert string) string {
	if other := counterparts[alert]; other != "" && kindRaising(other) == kind {
		return fmt.Sprintf("The alert for %ss is %s.", kind, other)
	}
	if own := alertsOfKinds[kind]; own != nil {
		return fmt.Sprintf("This %s can raise %s.", kind, strings.Join(own, ", "))
	}
	return fmt.Sprintf("Expect it in the %s that the alert names.", kindRaising(alert))
}
