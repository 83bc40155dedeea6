package cli

import (
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
)

func circuitCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "circuit",
		Short: "List, open and close the circuit breakers of FIFO queues",
		Long: "List, open and close the circuit breakers of FIFO queues. A dead letter opens the circuit of its routing\n" +
			"key. Then all other messages of the key go to the dead-letter queue, in order, until the circuit closes.",
	}
	cmd.AddCommand(circuitListCommand(c), circuitOpenCommand(c), circuitCloseCommand(c))
	return cmd
}

func circuitListCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List circuit breakers that are not closed"}
	var filter client.CircuitsFilter
	flags := cmd.Flags()
	flags.StringVarP(&filter.Channel, "queue", "q", "", "only circuits of this queue")
	key := flags.StringP("key", "k", "", "only circuits of this routing key")
	flags.StringVar(&filter.State, "state", "", "only circuits in this state: open, halfOpen or closing")
	flags.IntVarP(&filter.Limit, "limit", "n", 100, "show at most this many, 1 to 1000")
	flags.StringVar(&filter.Cursor, "cursor", "", "continue after the previous page")
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		if filter.Limit < 1 || filter.Limit > 1000 {
			return usageErrorf(cmd, "--limit must be from 1 to 1000")
		}
		filter.RoutingKey = flagIfSet(cmd, "key", key)
		read := func(cursor string) (api.CircuitPage, string, error) {
			filter.Cursor = cursor
			page, err := c.broker.Circuits(c.ctx(), filter)
			return page, page.NextCursor, err
		}
		return showPages(c, filter.Cursor, read, func(t *table, page api.CircuitPage) {
			t.startList("open circuits", "QUEUE", "KEY", "STATE", "MESSAGE", "REASON", "DEAD LETTERS", "SINCE", "NEXT TRY")
			for _, k := range page.Circuits {
				message := emptyCell
				if k.MessageID != 0 {
					message = k.MessageID.String()
				}
				dead := emptyCell
				if k.DeadLetters != nil {
					dead = strconv.FormatInt(*k.DeadLetters, 10)
				}
				t.row(k.Channel, terminalSafe(k.RoutingKey), k.State, message, textOrDash(k.Reason), dead, k.OpenedAt, k.ProbeAt)
			}
			addNextPageHint(t, page.NextCursor)
		})
	})
	return cmd
}

func circuitOpenCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "open <queue> <routing-key>",
		Short: "Open a circuit breaker: dead-letter all waiting and new messages of the routing key",
		Long: "Open a circuit breaker: dead-letter all waiting and new messages of the routing key. A circuit that was\n" +
			"opened by hand stays open until it is closed by hand.",
		RunE: c.withBroker(func(c *call) error {
			result, err := c.broker.OpenCircuit(c.ctx(), c.args[0], c.args[1])
			if err != nil {
				return err
			}
			if !result.Changed {
				return c.printResult(result, "it was open before")
			}
			return c.printResult(result, "open; %s dead-lettered", pluralize(result.Messages, "message"))
		}),
	}
}

func circuitCloseCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "close <queue> <routing-key>",
		Short: "Close a circuit breaker: resume delivery for the routing key",
	}
	recoverDead := cmd.Flags().Bool("recover", false, "also recover the dead letters of the key, in order and before newer messages")
	cmd.RunE = c.withBroker(func(c *call) error {
		result, err := c.broker.CloseCircuit(c.ctx(), c.args[0], c.args[1], api.CloseCircuitRequest{Recover: *recoverDead})
		if err != nil {
			return err
		}
		text := "it was closed before"
		if result.Changed {
			text = fmt.Sprintf("closed; %s recovered", pluralize(result.Messages, "message"))
		}
		if result.Remaining > 0 {
			text += fmt.Sprintf("\n%d dead letters of the key remain, and newer messages overtake them. Recover them with:\n"+
				"  %s", result.Remaining, shellCommand("leat dead-letters recover", c.args[0], "--key", c.args[1]))
		}
		return c.printResult(result, "%s", text)
	})
	return cmd
}
