package alerts

import (
	"slices"
	"strings"

	"leat/api"
	"leat/eventstore/literal"
)

// normalStates describes the alerts that a healthy system can keep raising, apart from those about waiting.
var normalStates = map[string]string{
	"LeatAttemptsFail":        "jobs fail and retry on purpose",
	"LeatMessagesKeepFailing": "some jobs fail and retry on purpose",
	"LeatScheduleBlocked":     "scheduled runs fail and retry on purpose",
	"LeatMessagesExpire":      "all messages may expire unread",
	"LeatMessagesDropped":     "most messages may be dropped",
	"LeatQueueAlmostFull":     "the queue is meant to be full",
	"LeatFailuresForwarded":   "forwarded failures need no attention",
	"LeatUnroutable":          "messages need not reach a queue",
}

// HowToExpect returns the case in which an alert is normal, and the command that says so. Both are "" if there is no such advice. If
// the alert has several findings, the command has placeholders for the names.
func (s *State) HowToExpect(alert *api.Alert) (when, command string) {
	channel, point := "CHANNEL", "POINT"
	if len(alert.Findings) == 1 {
		channel = ChannelOf(&alert.Findings[0])
		point = alert.Findings[0].Labels["point"]
	}
	const waitNote = " -- sets expectedWait; choose a little more than the longest normal wait"
	switch alert.Name {
	case "LeatNoConsumers", "LeatMessagesWait":
		command = literal.ShellCommand("leat channel alter", []string{channel}, "--expected-wait", "DURATION")
		return "such a wait is normal", command + waitNote + ". If any wait is normal, use --expected-alerts"
	case "LeatNoReaders", "LeatStreamLag":
		command = literal.ShellCommand("leat point alter", []string{channel, point}, "--expected-wait", "DURATION")
		return "such a lag is normal", command + waitNote
	}
	when = normalStates[alert.Name]
	if when == "" {
		return "", ""
	}
	if !slices.ContainsFunc(alert.Findings, func(f api.Finding) bool { return f.Labels["vhost"] == "" }) { // default exchanges have no settings
		return when, `-- in a configuration file, give the virtual host the expectation {pattern: '^amq\.default$', expectedAlerts: [LeatUnroutable]}`
	}
	names := slices.Concat(s.Expectations[channel].Alerts, []string{alert.Name})
	command = literal.ShellCommand("leat channel alter", []string{channel}, "--expected-alerts", strings.Join(names, ","))
	return when, command + " -- replaces expectedAlerts; these alerts then never fire there"
}
