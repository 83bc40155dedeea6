package cli

import (
	"fmt"
	"strings"

	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/literal"
)

func deadLettersReturnCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "return <error-queue>",
		Short: "Return the messages of an error queue to the queues in which they failed",
		Long: "Return the ready messages of an error queue to the queues that forwarded them as dead letters. Each goes\n" +
			"only to the queue in which it last failed, with the routing key that it had there. What cannot return stays,\n" +
			"and is counted with its reason. If you interrupt the command, you can run it again." + someRefusedExitHelp,
		Example: "  leat dead-letters return failed --id 4711\n" +
			"  leat dead-letters return failed --from billing --reason retries_exhausted\n" +
			"  leat dead-letters return failed --all",
	}
	flags := cmd.Flags()
	var ids messageIDsFlag
	flags.Var(&ids, "id", "id of a message in the error queue (repeatable, comma-separated)")
	from := flags.String("from", "", "only messages that failed in this queue")
	reason := flags.String("reason", "", "only messages that failed for this reason: "+strings.Join(eventstore.DeathReasons(), ", "))
	all := flags.Bool("all", false, "all messages of the error queue")
	rejectRepeatedOrEmpty(cmd, "from", "reason")
	cmd.RunE = c.withBroker(func(c *call) error {
		request := api.ReturnRequest{IDs: ids, All: *all}
		if *from != "" || *reason != "" {
			request.Filter = &api.ReturnFilter{From: flagIfSet(cmd, "from", from), Reason: flagIfSet(cmd, "reason", reason)}
		}
		if !exactlyOne(len(ids) > 0, request.Filter != nil, *all) {
			return usageErrorf(cmd, "say which messages: by --id, by --from and --reason, or --all")
		}
		return c.returnMessages(request)
	})
	return cmd
}

func (c *call) returnMessages(request api.ReturnRequest) error {
	progress, done := showCounter("return", progressbar.OptionShowIts())
	shown := int64(0)
	result, err := c.broker.Return(c.ctx(), c.args[0], request, func(r api.ReturnResult) {
		progress(int(r.Returned - shown))
		shown = r.Returned
	})
	done()
	if err != nil {
		return withProcessedCount(err, shown, "returned")
	}
	err = c.show(result, func(t *table) {
		if result.Returned+result.Remaining == 0 {
			t.row("0 returned: " + c.whyNothingToReturn(request.Filter != nil))
		} else {
			returnResultRows(t, &result)
		}
		if result.Returned == 0 {
			c.adviseErrorQueues(t)
		}
	})
	if err == nil && len(result.Failed) > 0 {
		return errSomeUnchanged
	}
	return err
}

func returnResultRows(t *table, result *api.ReturnResult) {
	text := fmt.Sprintf("%d returned", result.Returned)
	if result.Remaining > 0 {
		text += fmt.Sprintf(", %d left", result.Remaining)
	}
	t.row(text)
	for _, q := range result.Queues {
		t.row(fmt.Sprintf("%d to %s", q.Returned, q.Channel))
	}
	if result.CircuitOpen > 0 {
		t.row(fmt.Sprintf("%d of them held as dead letters, because their circuits are not closed; see leat circuit list", result.CircuitOpen))
	}
	for _, f := range result.Failed {
		t.row(fmt.Sprintf("message %d left%s", f.ID, returnObstacleText(f.ReturnObstacle)))
	}
	for _, s := range result.Skipped {
		if len(result.Failed) == 0 {
			t.row(fmt.Sprintf("%d left%s", s.Messages, returnObstacleText(s.ReturnObstacle)))
		}
		if s.Reason == "kept" {
			t.row("see " + shellCommand("leat dead-letters list", s.Channel) + ", and then leat dead-letters recover")
		}
	}
}

func returnObstacleText(o api.ReturnObstacle) string {
	if o.Channel == "" {
		return fmt.Sprintf(" (%s): %s", o.Reason, o.Detail)
	}
	return fmt.Sprintf(" from %s (%s): %s", o.Channel, o.Reason, o.Detail)
}

// whyNothingToReturn says why a return has selected no message.
func (c *call) whyNothingToReturn(filtered bool) string {
	if filtered {
		return "no message matches; see " + shellCommand("leat peek", c.args[0])
	}
	return "the queue is empty"
}

// adviseErrorQueues helps a user who has named the queue in which messages failed, instead of its error queue. A failure only
// leaves the advice out.
func (c *call) adviseErrorQueues(t *table) {
	page, _ := c.broker.DeadLetters(c.ctx(), c.args[0], client.DeadLettersFilter{MessagesFilter: client.MessagesFilter{Limit: 1, NoPayload: true}})
	for _, errorQueue := range page.ErrorQueues {
		t.row(returnAdvice(c.args[0], errorQueue))
	}
}

func returnAdvice(queue, errorQueue string) string {
	return fmt.Sprintf("%s moves its dead letters to the error queue %s; to send them back: %s",
		queue, errorQueue, literal.ShellCommand("leat dead-letters return", []string{errorQueue}, "--from", queue))
}
