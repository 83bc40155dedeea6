package cli

import (
	"cmp"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
)

func pauseCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "pause <channel> [point]",
		Short: "Pause a queue, or a replication point of a stream: its consumers get no messages",
		Long: "Pause a queue, or a replication point of a stream: its consumers get no messages until leat resume. They\n" +
			"stay connected, and their running handlers finish. Publishes go on.\n\n" +
			"The workers of a queue give back the messages that they have only prefetched, which uses no attempt, so\n" +
			"leat cancel and leat purge can reach those. The command waits up to 1.5 s for that, and says how many\n" +
			"messages are still in flight. AMQP consumers and polls keep what they have received.",
	}
	reason := c.addPauseReasonFlag(cmd)
	cmd.RunE = c.withBroker(func(call *call) error { return call.setPauseReason(reason()) })
	return cmd
}

// addPauseReasonFlag adds --reason, and returns a function that gives its value or its default.
func (c *cli) addPauseReasonFlag(cmd *cobra.Command) func() string {
	reason := cmd.Flags().String("reason", "", "reason for the pause (default: who paused it)")
	return func() string { return cmp.Or(*reason, "by "+cmp.Or(c.clientName, "an unknown client")) }
}

func resumeCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "resume <channel> [point]",
		Short: "Resume a paused queue, or a paused replication point of a stream",
		RunE:  c.withBroker(func(call *call) error { return call.setPauseReason("") }),
	}
}

// setPauseReason pauses the queue or the point in the arguments. "" resumes it.
func (c *call) setPauseReason(reason string) error {
	if len(c.args) > 1 {
		if err := c.field.check(api.Point{}); err != nil {
			return err
		}
		point, err := c.broker.AlterPoint(c.ctx(), c.args[0], c.args[1], api.PointPatch{Paused: &reason})
		return c.printPoint(&point, err)
	}
	if err := c.field.check(api.Channel{}); err != nil {
		return err
	}
	switch before, _ := c.fetchChannelForHint(); {
	case reason == "" && before.Kind == spec.Queue && pauseReason(before) == "":
		c.printNote("%s was not paused", before.Name)
	case reason != "" && before.Kind == spec.Queue && pauseReason(before) != "":
		c.printNote("%s was paused already (%s)", before.Name, terminalSafe(pauseReason(before)))
	}
	channel, err := c.broker.AlterChannel(c.ctx(), c.args[0], api.ChannelPatch{Policy: api.PolicyPatch{Paused: &reason}})
	if err != nil {
		return err
	}
	if reason != "" {
		channel.Counts = c.awaitReleases()
	}
	if n := countsOf(channel).InFlight; n > 0 && !c.machineReadable {
		c.printNote("still in flight: %s, which consumers may go on processing", pluralize(n, "message"))
	}
	return c.show(channel, func(t *table) { channelTable(t, channel) })
}

// releaseWait is how long workers may take to give back their prefetched messages after a pause. Another broker notices the
// pause within a second.
const releaseWait = 1500 * time.Millisecond

// awaitReleases gives the workers of a paused queue time to release what they have not begun, and returns the queue's counts.
// These are nil if they cannot be read, as for a user who may only configure the queue.
func (c *call) awaitReleases() *api.Counts {
	end := time.Now().Add(releaseWait)
	for delay := 50 * time.Millisecond; ; delay *= 3 {
		channel, _ := c.broker.Channel(c.ctx(), c.args[0])
		n := countsOf(channel)
		left := time.Until(end)
		if n.InFlight == 0 || n.Consumers == nil || *n.Consumers == 0 || left <= 0 || !supervise.Sleep(c.ctx(), min(delay, left)) {
			return channel.Counts
		}
	}
}
