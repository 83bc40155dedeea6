package cli

import (
	"cmp"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

func pointAlterCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "alter <stream> <point>",
		Short: "Change the settings of a replication point",
		Long: "Change the settings of a replication point, also while it is in use. A new filter holds for all messages that\n" +
			"are not committed. After a change of the filter, --partitions, --single-active or --hold-keys, the readers connect again.",
	}
	flags := cmd.Flags()
	attempts := flags.Int("max-attempts", 0, "reported failures after which the point gives up on a message")
	queue := flags.String("park-in", "", `queue for such messages; "": the point stops at them`)
	holdKeys := flags.Bool("hold-keys", false, "also park the later messages of a parked key, so that they stay in order; the default if --park-in names a new FIFO queue; =false turns this off")
	strategy := flags.String("retry-strategy", "", "exponential doubles the backoff after each attempt, fixed keeps it")
	baseDelay := flags.Duration("base-delay", 0, "backoff before the first retry; given alone, it raises a lower maximum; 1s for a new point")
	maxDelay := flags.Duration("max-delay", 0, "maximum backoff before a retry; 30s for a new point")
	jitter := flags.Float64("jitter", 0, "fraction of the backoff that is random, from 0 to 1; 0.2 for a new point")
	partitions := flags.Int("partitions", 0, "a multiple of the current number of partitions, up to 64")
	singleActive := flags.Bool("single-active", false, singleActiveUsage+"; =false turns this off")
	expectedWait := flags.Duration("expected-wait", 0, pointWaitUsage)
	filter := addPointFilterFlags(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		match, err := filter()
		if err != nil {
			return err
		}
		patch := api.PointPatch{Match: match, MaxAttempts: flagIfSet(cmd, "max-attempts", attempts), ParkIn: flagIfSet(cmd, "park-in", queue)}
		patch.Partitions = flagIfSet(cmd, "partitions", partitions)
		patch.HoldKeys = flagIfSet(cmd, "hold-keys", holdKeys)
		patch.SingleActive = flagIfSet(cmd, "single-active", singleActive)
		patch.ExpectedWait = flagIfSet(cmd, "expected-wait", (*api.Duration)(expectedWait))
		retry := api.RetryPatch{
			Strategy: flagIfSet(cmd, "retry-strategy", strategy), Jitter: flagIfSet(cmd, "jitter", jitter),
			BaseDelay: flagIfSet(cmd, "base-delay", (*api.Duration)(baseDelay)), MaxDelay: flagIfSet(cmd, "max-delay", (*api.Duration)(maxDelay)),
		}
		if retry != (api.RetryPatch{}) {
			patch.Retry = &retry
		}
		if patch == (api.PointPatch{}) {
			return usageErrorf(cmd, "give --partitions, --single-active, --expected-wait, --max-attempts, --park-in or --hold-keys, a flag of the backoff, or a filter")
		}
		point, err := c.broker.AlterPoint(c.ctx(), c.args[0], c.args[1], patch)
		if r := point.Retry; err == nil && r != nil {
			c.warn(point.Point, (&api.RetryPatch{BaseDelay: &r.BaseDelay, MaxDelay: &r.MaxDelay}).Warning())
		}
		return c.printPoint(&point, err)
	})
	return cmd
}

func pointWaitCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "wait <stream> <point> <offset>", Short: "Wait until a point has committed an offset; fail if it has parked or skipped that message"}
	wait := cmd.Flags().Duration("wait", 5*time.Second, "how long to wait, at most 30s")
	cmd.RunE = c.withBroker(func(c *call) error {
		offset, err := c.offsetArg(2)
		if err != nil {
			return err
		}
		point, err := c.broker.WaitForPoint(c.ctx(), c.args[0], c.args[1], offset, *wait)
		if _, ok := errors.AsType[*client.NotProcessedError](err); ok {
			return cmp.Or(c.printPoint(&point, nil), error(&exitError{exitFailed, terminalSafe(err.Error())}))
		}
		return c.printPoint(&point, err)
	})
	return cmd
}

func pointFailCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "fail <stream> <point> <offset>", Short: "Report a failed attempt at the next message of a point"}
	reason := cmd.Flags().String("reason", "", "why the message failed")
	cmd.RunE = c.withBroker(func(c *call) error {
		offset, err := c.offsetArg(2)
		if err != nil {
			return err
		}
		result, err := c.broker.FailPoint(c.ctx(), c.args[0], c.args[1], offset, *reason)
		if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Subcode == domain.SubcodeParked {
			result, err = api.PointOutcome{Outcome: "parked"}, nil // this command has no messages to discard
		}
		if err != nil {
			return err
		}
		return c.show(result, func(t *table) { t.row(result.Outcome) })
	})
	return cmd
}

func pointSkipCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "skip <stream> <point> <offset>",
		Short: "Skip the next message of a point, and resume the point if it has stopped there",
		Long: "Skip the next message of a point, or of one partition of a group. The log keeps the decision. If the point has\n" +
			"stopped at that message, it is resumed.",
	}
	reason := cmd.Flags().String("reason", "", "why the message is skipped")
	cmd.RunE = c.withBroker(func(c *call) error {
		offset, err := c.offsetArg(2)
		if err != nil {
			return err
		}
		point, err := c.broker.SkipPoint(c.ctx(), c.args[0], c.args[1], api.PointSkip{Offset: &offset, Reason: *reason})
		return c.printPoint(&point, err)
	})
	return cmd
}
