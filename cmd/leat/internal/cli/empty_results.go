package cli

import (
	"fmt"
	"strings"

	"leat/api"
	"leat/eventstore/spec"
)

// fetchChannelForHint fetches the channel in the first argument, to explain why a command did nothing. Output for programs needs no
// explanation, and so no further request. A failure only leaves the explanation out.
func (c *call) fetchChannelForHint() (api.Channel, bool) {
	if c.machineReadable {
		return api.Channel{}, false
	}
	channel, err := c.broker.Channel(c.ctx(), c.args[0])
	return channel, err == nil
}

// printNote tells the user something on stderr.
func (c *call) printNote(format string, args ...any) {
	fmt.Fprintf(c.cmd.ErrOrStderr(), "leat: "+format+"\n", args...)
}

// whyNoMessage is the error of a poll that got no message.
func (c *call) whyNoMessage(byKey bool) error {
	channel, ok := c.fetchChannelForHint()
	if !ok {
		return errNoMessageDelivered
	}
	var why string
	switch n := countsOf(channel); {
	case pauseReason(channel) != "":
		why = fmt.Sprintf("the queue is paused (%s); run %s", terminalSafe(pauseReason(channel)), shellCommand("leat resume", channel.Name))
	case n.Ready > 0 && byKey:
		why = "no message with this key can be delivered now; see " + shellCommand("leat peek", channel.Name)
	case n.Ready > 0:
		why = fmt.Sprintf("%d are ready, but wait for an earlier message of their key, a limit of the queue, or another consumer; see %s",
			n.Ready, shellCommand("leat peek", channel.Name))
	case n.Delayed+n.InFlight+n.Dead > 0:
		why = "none is ready; " + notReadyCountsText(channel)
	default:
		why = "the queue is empty; --wait 30s waits for a message"
	}
	return &exitError{exitNoResult, errNoMessageDelivered.text + ": " + why}
}

// notReadyCountsText summarizes a queue's messages that are not ready for delivery.
func notReadyCountsText(channel api.Channel) string {
	n := countsOf(channel)
	var parts []string
	if n.Delayed > 0 {
		parts = append(parts, fmt.Sprintf("%d delayed", n.Delayed))
	}
	if n.InFlight > 0 {
		parts = append(parts, fmt.Sprintf("%d in flight", n.InFlight))
	}
	if n.Dead > 0 {
		parts = append(parts, fmt.Sprintf("%d dead (see %s)", n.Dead, shellCommand("leat dead-letters list", channel.Name)))
	}
	return "the queue has " + strings.Join(parts, ", ")
}

// whyNotPurged says why a purge has removed nothing.
func (c *call) whyNotPurged() string {
	channel, _ := c.fetchChannelForHint()
	if n := countsOf(channel); n.InFlight+n.Dead > 0 {
		return "purge removes only ready, delayed and held messages, and " + notReadyCountsText(channel)
	}
	return "none was ready or delayed"
}

// whyNoDeadLetter says why a command has selected no dead letter.
func (c *call) whyNoDeadLetter() string {
	if channel, ok := c.fetchChannelForHint(); ok && countsOf(channel).Dead == 0 {
		return "the queue has no dead letters"
	}
	return "no dead letter matches; see " + shellCommand("leat dead-letters count", c.args[0])
}

// mayBeUnroutable reports whether a published message was neither copied nor stored in a stream, so that it is
// unroutable unless its channel is a queue.
func mayBeUnroutable(m api.Published) bool {
	return m.Error == nil && !m.Duplicate && m.Offset == nil && len(m.RoutedTo) == 0
}

// noteUnroutable is given the number of published messages that were not routed anywhere. It prints a warning if the
// channel is an exchange, since no queue or stream then has them.
func (c *call) noteUnroutable(n int) {
	if n == 0 {
		return
	}
	if channel, _ := c.fetchChannelForHint(); channel.Kind == spec.Exchange {
		which := "the message, so no queue or stream has it"
		if n > 1 {
			which = fmt.Sprintf("%d messages, so no queue or stream has them", n)
		}
		c.printNote("no link of the exchange matches %s; see leat link list", which)
	}
}
