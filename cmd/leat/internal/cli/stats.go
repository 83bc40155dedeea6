package cli

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
)

func statsCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "stats [channel]",
		Short: "Show channel statistics and latencies",
		Long: "Show statistics of channels in the last hour, or in another period: counts, and the time from the publish, or\n" +
			"from the due time, to the first delivery and to the ack. Percentiles have an error of at most 1 %.\n" +
			"FAILED counts all failed attempts, including those that made a dead letter. -o json has all counts.\n" +
			"Unless the period has an end, a note below the table says how many messages are waiting for a retry now.",
	}
	var since, until timeFlag
	flags := cmd.Flags()
	flags.Var(&since, "since", "start of the statistics, at most 31 days before --until, or 366 with --step 24h (default: 1h before --until)")
	flags.Var(&until, "until", "end of the statistics (default: now)")
	step := flags.Duration("step", 0, "length of each interval, in whole minutes (default: one interval for the whole time)")
	total := flags.Bool("total", false, "show one row for each interval, for all channels together")
	cmd.RunE = c.withBroker(func(c *call) error {
		if *step < 0 || *step%time.Minute != 0 {
			return usageErrorf(cmd, "--step must be whole minutes")
		}
		f := client.StatisticsFilter{From: since.Time, To: until.Time, Step: *step, Total: *total}
		if len(c.args) > 0 {
			f.Channel = c.args[0]
		}
		list, err := c.broker.Statistics(c.ctx(), f)
		if err != nil {
			return err
		}
		return c.show(list, func(t *table) {
			t.startList("statistics", "CHANNEL", "FROM", "PUBLISHED", "COPIED", "DELIVERED", "ACKED", "FAILED", "RETRIED", "EXPIRED", "DEAD-LETTERED", "WAITING", "DEAD",
				"FIRST DELIVERY P50", "P99", "ACK P50", "P99")
			for _, s := range list.Statistics {
				t.row(valueOrText(s.Channel, "all"), s.From, s.Published, s.Copied, s.Delivered, s.Acked, s.Failed, s.Retried+s.LeaseExpired,
					s.Expired, s.DeadLettered, s.Waiting, s.Dead,
					percentileText(s.FirstDelivery, s.FirstDelivery.P50), percentileText(s.FirstDelivery, s.FirstDelivery.P99),
					percentileText(s.Ack, s.Ack.P50), percentileText(s.Ack, s.Ack.P99))
			}
			if f.To.IsZero() {
				c.addRetryingNote(t, f.Channel)
			}
		})
	})
	return cmd
}

// addRetryingNote says how many messages wait for a retry, in one channel or in all. The statistics include them in WAITING.
func (c *call) addRetryingNote(t *table, channel string) {
	// An error only costs the note: a deleted channel, for example, has statistics but no counts.
	if counts, err := c.currentCounts(channel); err == nil && counts != nil && counts.Retrying > 0 {
		t.row("retrying now: " + pluralize(counts.Retrying, "message"))
	}
}

func (c *call) currentCounts(channel string) (*api.Counts, error) {
	if channel == "" {
		all, err := c.broker.ChannelPage(c.ctx(), client.ChannelsFilter{Limit: 1})
		return all.Counts, err
	}
	one, err := c.broker.Channel(c.ctx(), channel)
	return one.Counts, err
}

func percentileText(l api.Latencies, s api.Seconds) string {
	if l.Count == 0 {
		return emptyCell
	}
	return s.Duration().String()
}

func failuresCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "failures [queue]", Short: "List the routing keys whose messages failed, with the reasons; most failures first"}
	limit := cmd.Flags().IntP("limit", "n", 100, "show at most this many, 1 to 1000")
	cmd.RunE = c.withBroker(func(c *call) error {
		f, err := activityFilter(cmd, c.args, *limit)
		if err != nil {
			return err
		}
		list, err := c.broker.Failures(c.ctx(), f)
		if err != nil {
			return err
		}
		return c.show(list, func(t *table) {
			t.startList("failures", "CHANNEL", "KEY", "REASON", "FAILURES", "DEAD", "LAST", "LAST MESSAGE")
			for _, f := range list.Failures {
				t.row(f.Channel, terminalSafe(f.RoutingKey), briefReason("", f.Reason, ""), f.Failures, f.Dead, f.LastAt, f.LastMessage)
			}
		})
	})
	return cmd
}

func activityFilter(cmd *cobra.Command, args []string, limit int) (f client.ActivityFilter, err error) {
	if limit < 1 || limit > 1000 {
		return f, usageErrorf(cmd, "--limit must be from 1 to 1000")
	}
	f.Limit = limit
	if len(args) > 0 {
		f.Channel = args[0]
	}
	return f, nil
}

// projectionLagText says how far a projection is behind the log, and why it has stopped.
func projectionLagText(p *api.Projection) string {
	switch {
	case p.Failure != nil:
		return fmt.Sprintf("waits at position %d: %s", p.Failure.Position, terminalSafe(p.Failure.Error))
	case p.Stopped:
		return fmt.Sprintf("stopped, %d positions behind", p.LagPositions)
	case p.LagPositions == 0:
		return "up to date"
	default:
		return fmt.Sprintf("%d positions, %s", p.LagPositions, p.LagSeconds.Duration().Round(time.Millisecond))
	}
}
