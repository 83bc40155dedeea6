package cli

import (
	"bufio"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

const receiptsHelp = `
In place of a receipt, a message id stands for the delivery that has the message now. So you can take
the message away from its consumer, whose receipt is void then. This needs the right read, too.
A - stands for all receipts and ids on stdin, separated by white space.
Exit code 5: some were refused; the others are settled.`

func ackCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "ack <queue> <receipt>...",
		Short: "Acknowledge messages as processed",
		Long:  "Acknowledge messages as processed." + receiptsHelp,
		Example: `  leat ack orders 8:3
  leat ack orders 3
  leat poll orders -n 10 --field receipt | leat ack orders -`,
		RunE: c.withReceipts(func(c *call, receipts []string) (api.SettleResult, error) {
			return c.broker.Ack(c.ctx(), c.args[0], receipts...)
		}),
	}
}

func nackCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "nack <queue> <receipt>...",
		Short: "Negatively acknowledge messages: retry, dead-letter or discard them",
		Long:  "Negatively acknowledge messages that were not processed." + receiptsHelp,
	}
	flags := cmd.Flags()
	action := flags.String("action", "retry", "retry, deadLetter or discard")
	delay := flags.Duration("delay", 0, "retry delay (default: the queue's backoff)")
	reason := flags.String("reason", "", "human-readable reason, which the log keeps")
	class := flags.String("error-class", "", "machine-readable reason; a non-retryable class of the queue dead-letters the messages")
	stack := flags.String("stack", "", "stack trace, which leat trace shows")
	cmd.RunE = c.withReceipts(func(c *call, receipts []string) (api.SettleResult, error) {
		return c.broker.Nack(c.ctx(), c.args[0], api.NackRequest{
			Receipts: receipts, Action: *action, Delay: (*api.Duration)(flagIfSet(cmd, "delay", delay)),
			Reason: *reason, ErrorClass: *class, Stack: *stack,
		})
	})
	return cmd
}

func extendCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "extend <queue> <receipt>...",
		Short: "Extend the leases of messages",
		Long:  "Extend the leases of messages." + receiptsHelp,
	}
	lease := cmd.Flags().Duration("lease", 0, "time from now until the leases end (default: the lease of the queue's policy)")
	cmd.RunE = c.withReceipts(func(c *call, receipts []string) (api.SettleResult, error) {
		if err := checkPositive(cmd, "lease"); err != nil {
			return api.SettleResult{}, err
		}
		return c.broker.Extend(c.ctx(), c.args[0], api.ExtendRequest{Receipts: receipts, Lease: api.Duration(*lease)})
	})
	return cmd
}

func releaseCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "release <queue> <receipt>...",
		Short: "Release messages without counting the attempt",
		Long: "Release messages without counting the attempt. --consumer takes the place of the receipts, and releases all that\n" +
			"this consumer has." + receiptsHelp,
		Example: `  leat release orders 8:3
  leat release orders 8:3 --delay 10m
  leat release orders --consumer worker-7`,
	}
	var whose api.RelieveRequest
	cmd.Flags().StringVar(&whose.Consumer, "consumer", "", "release all messages of this consumer, as leat consumers names it; needs the right recover")
	delay := cmd.Flags().Duration("delay", 0, "snooze the messages: do not deliver them for this time")
	rejectRepeatedOrEmpty(cmd, "consumer")
	addAddressFlag(cmd, &whose)
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		switch changed := cmd.Flags().Changed; {
		case changed("address") && !changed("consumer"):
			return usageErrorf(cmd, "--address needs --consumer")
		case changed("consumer") && changed("delay"):
			return usageErrorf(cmd, "--consumer cannot be given with --delay")
		case changed("consumer") && len(args) > 1:
			return usageErrorf(cmd, "--consumer cannot be given with receipts")
		case changed("consumer") && len(args) == 1:
			return nil
		}
		return checkPositionalArgs(cmd, args)
	}
	byReceipts := c.withReceipts(func(c *call, receipts []string) (api.SettleResult, error) {
		return c.broker.Snooze(c.ctx(), c.args[0], *delay, receipts...)
	})
	byConsumer := c.withBroker(func(c *call) error { return releaseConsumer(c, whose) })
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("consumer") {
			return byConsumer(cmd, args)
		}
		return byReceipts(cmd, args)
	}
	return cmd
}

// withReceipts adapts a command that settles messages to cobra's RunE. It collects the receipts, and shows the results.
func (c *cli) withReceipts(do func(c *call, receipts []string) (api.SettleResult, error)) func(*cobra.Command, []string) error {
	return c.withBroker(func(c *call) error {
		receipts, err := c.receipts()
		if err != nil {
			return err
		}
		receipts, refused, err := c.receiptsForMessages(receipts)
		if err != nil {
			return err
		}
		result := api.SettleResult{}
		if len(receipts) > 0 || len(refused) == 0 {
			if result, err = do(c, receipts); err != nil {
				return err
			}
		}
		result.Failed = append(refused, result.Failed...)
		if err := c.show(result, func(t *table) { settleTable(t, result) }); err != nil {
			return err
		}
		if len(result.Failed) > 0 {
			return errSomeReceiptsRefused
		}
		return nil
	})
}

// receipts returns the arguments after the queue. A "-" stands for the receipts from stdin.
func (c *call) receipts() ([]string, error) {
	receipts := slices.Clone(c.args[1:])
	at := slices.Index(receipts, "-")
	if at < 0 {
		return receipts, nil
	}
	receipts = slices.Delete(receipts, at, at+1)
	words := bufio.NewScanner(literal.TextReader(c.cmd.InOrStdin()))
	words.Split(bufio.ScanWords)
	for words.Scan() {
		receipts = append(receipts, words.Text())
	}
	if err := words.Err(); err != nil {
		return nil, fmt.Errorf("read receipts: %w", err)
	}
	return receipts, nil
}

// receiptsForMessages replaces message ids by the receipts of their deliveries. It refuses messages that no
// consumer has.
func (c *call) receiptsForMessages(given []string) (receipts []string, refused []api.FailedReceipt, err error) {
	for _, text := range given {
		id, err := domain.ParseMessageID(text)
		if err != nil { // not a message id: pass it on as a receipt
			receipts = append(receipts, text)
			continue
		}
		message, err := c.broker.Message(c.ctx(), id)
		problem, ok := errors.AsType[*api.Problem](err)
		switch {
		case ok && problem.Code == domain.MessageNotFound:
			refused = append(refused, api.FailedReceipt{Receipt: text, Code: domain.ReceiptUnknown, Detail: problem.Detail})
			continue
		case err != nil:
			return nil, nil, err
		case message.Delivery == 0:
			refused = append(refused, api.FailedReceipt{
				Receipt: text, Code: domain.ReceiptUnknown, Detail: "No consumer has the message. Its state is " + message.State + ".",
			})
			continue
		}
		receipts = append(receipts, domain.Receipt{Delivery: message.Delivery, Message: id}.String())
	}
	return receipts, refused, nil
}

func settleTable(t *table, r api.SettleResult) {
	text := fmt.Sprintf("%d settled", r.Settled)
	if r.LeaseUntil != nil {
		text = fmt.Sprintf("%d extended until %s", r.Settled, cellText(r.LeaseUntil))
	}
	if r.AlreadySettled > 0 {
		text += fmt.Sprintf(", %d settled before", r.AlreadySettled)
	}
	t.row(text)
	for _, failed := range r.Failed {
		t.row(failed.Receipt, failed.Code, failed.Detail)
	}
}
