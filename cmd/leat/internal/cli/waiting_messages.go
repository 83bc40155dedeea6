package cli

import (
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
)

func alterCommand(c *cli) *cobra.Command {
	var (
		at       timestampFlag
		delay    time.Duration
		priority int
	)
	cmd := &cobra.Command{
		Use:   "alter <queue> <message-id>",
		Short: "Reschedule a waiting message or change its priority",
		Long: "Reschedule a waiting message or change its priority. A message of a FIFO queue keeps its place: until\n" +
			"it is due, the rest of its routing key waits behind it.",
	}
	cmd.Flags().Var(&at, "deliver-at", "time before which the message is not delivered")
	cmd.Flags().DurationVar(&delay, "delay", 0, "time from now before which the message is not delivered; 0: deliver it now")
	cmd.Flags().IntVar(&priority, "priority", 0, "0 to 9, or to the queue's higher --max-priority; messages with a higher priority are delivered first; a FIFO queue accepts 0 only")
	cmd.RunE = c.withBroker(func(c *call) error {
		id, err := c.secondArgMessageID()
		if err != nil {
			return err
		}
		patch := api.MessagePatch{
			DeliverAt: at.timeOrNil(), Delay: (*api.Duration)(flagIfSet(cmd, "delay", &delay)), Priority: flagIfSet(cmd, "priority", &priority),
		}
		if patch == (api.MessagePatch{}) {
			return usageErrorf(cmd, "nothing to alter: give --deliver-at, --delay or --priority")
		}
		m, err := c.broker.AlterMessage(c.ctx(), c.args[0], id, patch)
		if err != nil {
			return err
		}
		return c.printResult(m, "message %d is due %s, with priority %d", id, cellText(m.DueAt), m.Priority)
	})
	return cmd
}

func retryCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "retry <queue>",
		Short: "Retry failed messages now, without waiting for their backoff",
		Long: "Make all messages that wait for a retry due now, for example after an outage. They keep their attempts and the\n" +
			"order of their routing key. Delayed and snoozed messages stay as they are. For dead letters, use\n" +
			"leat dead-letters recover.",
		Example: `  leat retry payments
  leat retry payments --key customer-17`,
	}
	key := cmd.Flags().StringP("key", "k", "", "only messages with this routing key")
	rejectRepeatedOrEmpty(cmd, "key")
	cmd.RunE = c.withBroker(func(c *call) error {
		progress, done := showCounter("retry")
		shown := int64(0)
		result, err := c.broker.RetryNow(c.ctx(), c.args[0], api.RetryNowRequest{RoutingKey: flagIfSet(cmd, "key", key)}, func(r api.RetryNowResult) {
			progress(int(r.Retried - shown))
			shown = r.Retried
		})
		done()
		if err != nil {
			return withProcessedCount(err, shown, "made due")
		}
		if result.Retried == 0 {
			return c.printResult(result, "0 messages made due: none was waiting for a retry. For dead letters, use leat dead-letters recover")
		}
		if queue, err := c.broker.Channel(c.ctx(), c.args[0]); err == nil && pauseReason(queue) != "" {
			c.warn(c.args[0], "the queue is paused, so nothing is delivered until you resume it")
		}
		return c.printResult(result, "%s made due", pluralize(result.Retried, "message"))
	})
	return cmd
}

func cancelCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cancel <queue> [message-id]",
		Short: "Cancel a waiting or running message, or the waiting ones of a routing key",
		Long: "Cancel a message that is ready, delayed or held by a circuit, or with --key all those of a routing key. They\n" +
			"leave the queue, and the log keeps them. Messages in flight and other dead letters stay. To include the messages\n" +
			"that workers have prefetched, run leat pause first. A key without waiting messages is no error.\n\n" +
			"With --in-flight, a message is cancelled even if a consumer has it. Leat's clients then cancel its handler, apart\n" +
			"from a synchronous one in Python. That is no failure: no retry or dead letter follows, and no circuit opens.",
		Example: `  leat cancel reminders 57
  leat cancel reminders --key order-4711
  leat cancel reports 58 --in-flight`,
	}
	inFlight := cmd.Flags().Bool("in-flight", false, "cancel the message even if a consumer has it, and revoke its lease")
	key := cmd.Flags().StringP("key", "k", "", "cancel the waiting messages with this routing key")
	rejectRepeatedOrEmpty(cmd, "key")
	cmd.RunE = c.withBroker(func(c *call) error {
		if (*key == "") == (len(c.args) == 1) {
			return usageErrorf(cmd, "give either a message id or --key")
		}
		if *key != "" && *inFlight {
			return usageErrorf(cmd, "--in-flight needs a message id: leat peek --state inFlight lists the running messages")
		}
		if *key != "" {
			result, err := c.broker.CancelWithResult(c.ctx(), c.args[0], *key)
			if err != nil {
				return withInterruptionNote(err, "either all of the messages are cancelled or none, because that is one transaction",
					"if leat peek still lists them, run the command again, which also cancels those that have come since")
			}
			return c.printResult(result, "cancelled %s%s", pluralize(result.Cancelled, "message"), leftInFlightText(result.InFlight))
		}
		id, err := c.secondArgMessageID()
		if err != nil {
			return err
		}
		cancel := c.broker.CancelMessage
		if *inFlight {
			cancel = c.broker.CancelInFlight
		}
		if err := cancel(c.ctx(), c.args[0], id); err != nil {
			return err
		}
		return c.printResult(api.CancelResult{Cancelled: 1}, "message %d has left %s", id, c.args[0])
	})
	return cmd
}

// secondArgMessageID parses the second positional argument as a message id.
func (c *call) secondArgMessageID() (domain.MessageID, error) {
	id, err := domain.ParseMessageID(c.args[1])
	if err != nil {
		return 0, &usageError{c.cmd, err}
	}
	return id, nil
}
