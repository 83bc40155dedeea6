package cli

import (
	"time"

	"github.com/spf13/cobra"

	"leat/api"
)

func relayCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "relay",
		Short: "Move the rows of Watermill's SQL publisher into channels",
		Long: "Move the rows of Watermill's SQL publisher into channels, each exactly once. The running brokers do this:\n" +
			"they read and publish rows in one transaction. These commands declare and control the relays.",
	}
	cmd.AddCommand(
		relayDeclareCommand(c), relayListCommand(c), relayShowCommand(c), relaySkipCommand(c), relayDeleteCommand(c),
	)
	return cmd
}

func relayDeclareCommand(c *cli) *cobra.Command {
	var spec api.RelaySpec
	cmd := &cobra.Command{Use: "declare <relay>", Short: "Create a relay (idempotent)"}
	flags := cmd.Flags()
	flags.StringVar(&spec.Topic, "topic", "", "topic of the publisher, whose table is watermill_<topic>")
	flags.StringVar(&spec.Table, "table", "", "name of the table, instead of --topic")
	flags.StringVar(&spec.Schema, "schema", "", "schema of the table (default: where the broker's role finds the table, or else public)")
	flags.StringVar(&spec.Channel, "to", "", "channel that gets the rows as messages")
	flags.StringVar(&spec.Key, "key", "", "name of the metadata whose value becomes the routing key")
	flags.BoolVar(&spec.Delete, "delete", false, "delete the rows that were moved; then no long transaction holds the relay back")
	flags.DurationVar((*time.Duration)(&spec.Every), "every", 0, "polling interval of the table (default 1s)")
	flags.StringVar(&spec.From, "from", "", "earliest; latest, which skips the rows that are in the table already; or acked, which skips those that Watermill's SQL subscribers have acked "+
		"(default: earliest, but required if they have acked any)")
	cmd.RunE = c.withBroker(func(c *call) error {
		if (spec.Topic == "") == (spec.Table == "") || spec.Channel == "" {
			return usageErrorf(cmd, "give --topic or --table, and --to")
		}
		relay, err := c.broker.DeclareRelay(c.ctx(), c.args[0], spec)
		return c.printRelay(relay, err)
	})
	return cmd
}

func relayListCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List relays, with the numbers of moved and waiting rows",
		RunE: c.withBroker(func(c *call) error {
			relays, err := c.broker.Relays(c.ctx())
			if err != nil {
				return err
			}
			return c.show(api.RelayList{Relays: relays}, func(t *table) {
				t.startList("relays", "RELAY", "TABLE", "CHANNEL", "MOVED", "LAG", "FAILURE")
				for i := range relays {
					r := &relays[i]
					t.row(r.Relay, terminalSafe(r.Table), r.Channel, r.Moved, r.Lag, relayFailureText(r))
				}
			})
		}),
	}
}

func relayShowCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "show <relay>",
		Short: "Show a relay",
		RunE: c.withBroker(func(c *call) error {
			relay, err := c.broker.Relay(c.ctx(), c.args[0])
			return c.printRelay(relay, err)
		}),
	}
}

func relaySkipCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "skip <relay> <offset>",
		Short: "Skip the next row if its channel rejects it",
		Long: "Skip the next row if its channel rejects it. The relay stops at such a row, and its failure names the\n" +
			"offset. A relay that deletes rows also deletes this one.",
		RunE: c.withBroker(func(c *call) error {
			offset, err := c.offsetArg(1)
			if err != nil {
				return err
			}
			relay, err := c.broker.SkipRelay(c.ctx(), c.args[0], int64(offset))
			return c.printRelay(relay, err)
		}),
	}
}

func relayDeleteCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "delete <relay>",
		Short: "Delete a relay and its offset; the table and the channel stay",
		RunE: c.withBroker(func(c *call) error {
			if err := c.broker.DeleteRelay(c.ctx(), c.args[0]); err != nil {
				return err
			}
			return c.printResult(struct{}{}, "relay %s is deleted", c.args[0])
		}),
	}
}

func relayFailureText(r *api.Relay) string {
	if r.Failure == "" {
		return emptyCell
	}
	return terminalSafe(r.Failure)
}

// printRelay shows a relay, unless there was an error.
func (c *call) printRelay(r api.Relay, err error) error {
	if err != nil {
		return err
	}
	return c.show(r, func(t *table) {
		t.row("relay", r.Relay)
		t.row("table", terminalSafe(r.Table))
		t.row("channel", r.Channel)
		t.row("deletes rows", r.Delete)
		t.row("every", r.Every)
		t.row("moved", r.Moved)
		t.row("lag", r.Lag)
		t.row("failure", relayFailureText(&r))
		if r.RestoredAt != nil {
			t.row("offset recovered at", *r.RestoredAt)
		}
		t.row("declared at", r.DeclaredAt)
	})
}
