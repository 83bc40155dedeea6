package cli

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/literal"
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
				t.row(k.Channel, terminalSafe(k.RoutingKey), k.State, message, briefReason(k.Reason, k.Detail, k.ErrorClass), circuitDeadText(k), k.OpenedAt, k.ProbeAt)
			}
			addNextPageHint(t, page.NextCursor)
			addExpiryAdvice(t, page.Circuits)
		})
	})
	return cmd
}

// circuitDeadText counts the dead letters of a circuit, as in "3: 1 failed, 2 held (1 expired)".
func circuitDeadText(k api.KeyCircuit) string {
	if k.DeadLetters == nil {
		return emptyCell
	}
	total := strconv.FormatInt(*k.DeadLetters, 10)
	if k.Counts == nil || *k.DeadLetters == 0 {
		return total
	}
	var kinds []string
	add := func(kind string, n, expired int64) {
		if expired > 0 {
			kind += fmt.Sprintf(" (%d expired)", expired)
		}
		if n > 0 {
			kinds = append(kinds, fmt.Sprint(n, " ", kind))
		}
	}
	add("failed", k.Counts.Failed, 0)
	add("held", k.Counts.Held, k.Counts.HeldExpired)
	add("skipped", k.Counts.Skipped, k.Counts.SkippedExpired)
	return total + ": " + strings.Join(kinds, ", ")
}

// addExpiryAdvice says how to keep held messages whose TTL has ended, with the first such circuit as the example.
func addExpiryAdvice(t *table, circuits []api.KeyCircuit) {
	for _, k := range circuits {
		if k.Counts != nil && k.Counts.HeldExpired > 0 {
			t.row("Held messages that have expired will not be delivered. To keep them, close their circuit with a new TTL before its next try:\n  " +
				literal.ShellCommand("leat circuit close", []string{k.Channel, k.RoutingKey}, "--renew-ttl"))
			return
		}
	}
}

// resumeAdvice says how a key whose circuit is open gets going again.
func resumeAdvice(queue, key string) string {
	return "Waiting for the circuit's probe is usually enough: see NEXT TRY in leat circuit list.\n" +
		"To close it now, and recover its messages in order: " +
		literal.ShellCommand("leat circuit close", []string{queue, key})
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
		Use:   "close <queue> [routing-key]",
		Short: "Close a circuit breaker: resume delivery for the routing key",
		Long: "Close a circuit breaker: resume delivery for the routing key. Its failed and held messages return to the queue,\n" +
			"in order, and its skipped dead letters stay. leat circuit list shows what would return, and what would expire.\n" +
			"A circuit stays open if its newest message would expire while an older one is delivered. Then choose --renew-ttl,\n" +
			"--let-expire or --recover=false. With --all, the command closes the others, and exits with 5.\n" +
			"After an outage, waiting for the circuit's probe is usually enough.",
		Example: `  leat circuit close orders ann
  leat circuit close orders --all
  leat circuit close orders ann --recover=false`,
	}
	flags := cmd.Flags()
	all := flags.Bool("all", false, "close all circuits of the queue, also those that were opened by hand")
	recovers := flags.Bool("recover", true, "return the failed and held messages; --recover=false abandons them, as skipped dead letters")
	exceptSkipped := flags.Bool("except-skipped", true, "leave the skipped dead letters; --except-skipped=false replays them too, out of order")
	renewTTL := flags.Bool("renew-ttl", false, "give held messages the queue's TTL anew, or none, so that they do not expire now")
	letExpire := flags.Bool("let-expire", false, "close even if the newest message of a key expires while an older one is delivered")
	cmd.RunE = c.withBroker(func(c *call) error {
		req := api.CloseCircuitRequest{Abandon: !*recovers, ReplaySkipped: *recovers && !*exceptSkipped, RenewTTL: *renewTTL, LetExpire: *letExpire}
		switch {
		case *all && len(c.args) > 1:
			return usageErrorf(cmd, "a routing key and --all exclude each other")
		case !*all && len(c.args) < 2:
			return usageErrorf(cmd, "%s needs <routing-key> or --all", cmd.CommandPath())
		case req.Abandon && req.RenewTTL:
			return usageErrorf(cmd, "--renew-ttl and --recover=false exclude each other")
		case *all:
			return closeAllCircuits(c, req)
		}
		return closeCircuit(c, req)
	})
	return cmd
}

func closeCircuit(c *call, req api.CloseCircuitRequest) error {
	result, err := c.broker.CloseCircuit(c.ctx(), c.args[0], c.args[1], req)
	if err != nil {
		return err
	}
	text := "it was closed before"
	if result.Changed {
		text = "closed; " + closeOutcomeText(result.Messages, result.Skipped, result.Expired)
	}
	switch {
	case result.Remaining == 0:
	case !req.Abandon: // recovering them would break the key's order
		text += remainingText(result.Remaining, c.args[0], "--key", c.args[1])
	default:
		text += fmt.Sprintf("\n%s left, which newer messages overtake. To recover the key's dead letters:\n  %s",
			pluralize(result.Remaining, "skipped dead letter"), shellCommand("leat dead-letters recover", c.args[0], "--key", c.args[1]))
	}
	c.warn(c.args[0], result.Warning)
	return c.printResult(result, "%s", text)
}

func closeAllCircuits(c *call, each api.CloseCircuitRequest) error {
	var total api.CloseCircuitsResult
	summary := func() string {
		return pluralize(total.Closed, "circuit") + " closed; " + closeOutcomeText(total.Messages, total.Skipped, total.Expired)
	}
	defer func() { c.warn(c.args[0], total.Warning) }() // also after an error, because the circuits of earlier pages stay closed
	req := api.CloseCircuitsRequest{CloseCircuitRequest: each}
	for {
		page, err := c.broker.CloseCircuits(c.ctx(), c.args[0], req)
		if err != nil {
			if total.Closed > 0 && c.ctx().Err() == nil {
				c.printNote("before the error, at least %s", summary())
			}
			return withInterruptionNote(err, summary(), batchInFlight, "run the command again for the others")
		}
		total.Closed += page.Closed
		total.Busy += page.Busy
		total.WouldExpire += page.WouldExpire
		total.Messages += page.Messages
		total.Expired += page.Expired
		total.Skipped += page.Skipped
		total.Remaining += page.Remaining
		total.Warning = cmp.Or(total.Warning, page.Warning)
		if page.NextCursor == "" {
			break
		}
		req.Cursor = page.NextCursor
	}
	text := summary()
	if total.Remaining > 0 {
		text += remainingText(total.Remaining, c.args[0])
	}
	if total.WouldExpire > 0 {
		text += "\n" + wouldExpireText(total.WouldExpire)
	}
	if err := c.printResult(total, "%s", text); err != nil {
		return err
	}
	if total.Busy > 0 {
		return fmt.Errorf("open transactions kept %s from closing: run the command again when they have ended", pluralize(total.Busy, "circuit"))
	}
	if total.WouldExpire > 0 {
		return errSomeUnchanged
	}
	return nil
}

const expiryChoices = "--renew-ttl delivers all messages, --let-expire only those that have not expired, and leat circuit close --recover=false none"

// wouldExpireText counts the circuits that a command has refused to close, and names the choices.
func wouldExpireText(circuits int64) string {
	return pluralize(circuits, "circuit") + " left open, because the newest message is past its TTL, so that the key would end on an older one:\n  " + expiryChoices
}

// closeOutcomeText says what has become of the dead letters that a close was to recover.
func closeOutcomeText(messages, skipped, expired int64) string {
	text := pluralize(messages, "message") + " recovered"
	if skipped > 0 {
		text += fmt.Sprintf(", of which %d had been skipped", skipped)
	}
	if expired > 0 {
		text += fmt.Sprintf("; %s expired behind the circuit, and will not be delivered", pluralize(expired, "message"))
	}
	return text
}

// remainingText counts the dead letters that a close has left, and says how to list them.
func remainingText(remaining int64, queue string, flags ...string) string {
	return fmt.Sprintf("\n%s left: see %s", pluralize(remaining, "skipped dead letter"), shellCommand("leat dead-letters list", queue, flags...))
}
