package cli

import (
	"cmp"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/spec"
)

func pauseCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "pause <channel> [point]",
		Short: "Pause a queue, or a replication point of a stream: its consumers get no messages",
		Long: "Pause a queue, or a replication point of a stream: its consumers get no messages until leat resume. They\n" +
			"stay connected, and can settle or commit what they have. Publishes go on.",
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
	return c.show(channel, func(t *table) { channelTable(t, channel) })
}
