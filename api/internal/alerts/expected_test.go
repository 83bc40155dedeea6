package alerts

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/spec"
	"leat/queries"
)

func namesOf(alerts []api.Alert) string {
	var names []string
	for _, alert := range alerts {
		names = append(names, alert.Name)
	}
	return strings.Join(names, " ")
}

func TestChannelsCanExpectTheirAlerts(t *testing.T) {
	t.Parallel()
	var aboutChannels []string
	for _, rule := range Rules {
		if rule.channelLabel != "" {
			aboutChannels = append(aboutChannels, rule.Name)
		}
	}
	fields := spec.PolicyFields()
	setting := fields[slices.IndexFunc(fields, func(f spec.PolicyField) bool { return f.Path == "expectedAlerts" })]
	assert.ElementsMatch(t, aboutChannels, setting.Enum)
}

func TestOnlyAlertsOfAnotherKindGetAWarning(t *testing.T) {
	t.Parallel()
	for _, rule := range Rules {
		if rule.channelLabel == "" {
			continue
		}
		for _, kind := range []string{"queue", "stream", "exchange"} {
			channel := spec.ChannelSpec{Kind: kind, Policy: spec.PolicyPatch{ExpectedAlerts: &[]string{rule.Name}}}
			assert.Equal(t, kind == rule.channelLabel, channel.Warning() == "", "%s in a %s", rule.Name, kind)
		}
	}
}

func TestExpectations(t *testing.T) {
	t.Parallel()
	const both = "LeatNoConsumers LeatMessagesWait"
	waits := func(d time.Duration) State { return State{Queues: []queries.Backlog{{Queue: "c", Wait: d}}} }
	lags := func(d time.Duration) State { return State{Points: []eventstore.Point{{Stream: "c", Age: d}}} }
	lagsWithOwn := func(d, own time.Duration) State {
		return State{Points: []eventstore.Point{{Stream: "c", Name: "p", Age: d, ExpectedWait: own}}}
	}
	for name, c := range map[string]struct {
		state            State
		expectation      Expectation
		firing, expected string
	}{
		"below all thresholds":  {waits(time.Second), Expectation{Wait: time.Hour}, "", ""},
		"within the wait":       {waits(time.Hour), Expectation{Wait: time.Hour}, "", both},
		"beyond the wait":       {waits(time.Hour + time.Second), Expectation{Wait: time.Hour}, both, ""},
		"beyond a short wait":   {waits(11 * time.Second), Expectation{Wait: 10 * time.Second}, both, ""},
		"one of two alerts":     {waits(time.Hour), Expectation{Alerts: []string{"LeatMessagesWait"}}, "LeatNoConsumers", "LeatMessagesWait"},
		"a stream within":       {lags(time.Hour), Expectation{Wait: time.Hour}, "", "LeatNoReaders LeatStreamLag"},
		"a stream beyond":       {lags(2 * time.Hour), Expectation{Wait: time.Hour}, "LeatNoReaders LeatStreamLag", ""},
		"a point's longer wait": {lagsWithOwn(time.Hour, time.Hour), Expectation{Wait: time.Second}, "", "LeatNoReaders LeatStreamLag"},
		"a point's short wait":  {lagsWithOwn(2*time.Second, time.Second), Expectation{Wait: time.Hour}, "LeatNoReaders LeatStreamLag", ""},
		"a wait is no excuse":   {State{Queues: []queries.Backlog{{Queue: "c", InFlightFor: time.Hour}}}, Expectation{Wait: 9 * time.Hour}, "LeatMessagesStayInFlight", ""},
		"old dead letters":      {State{Queues: []queries.Backlog{{Queue: "c", Dead: 1}}}, Expectation{Alerts: []string{"LeatDeadLetters"}}, "", "LeatDeadLetters"},
		"a mirror of that name": {State{Mirrors: []queries.Mirror{{Name: "c", Lost: 1}}}, Expectation{Alerts: []string{"LeatReaderLostMessages"}}, "LeatReaderLostMessages", ""},
	} {
		c.state.Expectations = map[string]Expectation{"c": c.expectation}
		assert.Equal(t, c.firing, namesOf(c.state.Firing("")), name)
		assert.Equal(t, c.expected, namesOf(c.state.Expected("")), name)
		assert.Empty(t, c.state.OldDeadLetters(), name)
	}
}
