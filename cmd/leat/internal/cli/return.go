package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

func deadLettersReturnCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "return <error-queue>",
		Short: "Return the messages of an error queue to the queues in which they failed",
		Long: "Return the ready messages of an error queue to the queues that forwarded them as dead letters. Each goes\n" +
			"only to the queue in which it last failed, with the routing key that it had there. The filters select by\n" +
			"that key and that failure. With --to, the messages go to that queue instead, also those that no queue has\n" +
			"forwarded. What cannot return stays, and is counted with its reason. If you interrupt the command, you can\n" +
			"run it again." + someLeftExitHelp,
		Example: "  leat dead-letters return failed --id 4711\n" +
			"  leat dead-letters return failed --from billing --error-class Timeout --after 2h\n" +
			"  leat dead-letters return failed --all\n" +
			"  leat dead-letters return billing_error --all --to billing",
	}
	choice := addDeadLetterSelectionFlags(cmd)
	flags := cmd.Flags()
	flags.Lookup("all").Usage = "all messages of the error queue"
	from := flags.String("from", "", "only messages that failed in this queue")
	to := flags.String("to", "", "move them to this queue, instead of the one in which they failed")
	dryRun := flags.Bool("dry-run", false, "only count what would return if it found room, and change nothing")
	rejectRepeatedOrEmpty(cmd, "from", "to")
	cmd.RunE = c.withBroker(func(c *call) error {
		ids, f, err := choice.toSelection(cmd)
		if err != nil {
			return err
		}
		request := api.ReturnRequest{IDs: ids, All: choice.all, To: flagIfSet(cmd, "to", to), DryRun: *dryRun}
		if f != nil {
			request.Filter = &api.ReturnFilter{
				From: flagIfSet(cmd, "from", from), Reason: f.Reason, RoutingKey: f.RoutingKey, WithoutKey: f.WithoutKey,
				Detail: f.Detail, ErrorClass: f.ErrorClass, DiedAfter: f.DiedAfter, DiedBefore: f.DiedBefore,
			}
		}
		result, err := c.returnMessages(request)
		if err != nil {
			return err
		}
		return c.showReturn(&request, &result)
	})
	return cmd
}

func (c *call) returnMessages(request api.ReturnRequest) (api.ReturnResult, error) {
	total := api.ReturnResult{Queues: []api.ReturnedToQueue{}, Skipped: []api.SkippedReturns{}, Failed: []api.FailedReturn{}}
	err := batchedCommand[api.ReturnResult]{
		name: "return", pastTense: "returned",
		send: func(ids []domain.MessageID, progress func(api.ReturnResult)) (api.ReturnResult, error) {
			request.IDs = ids
			return c.broker.Return(c.ctx(), c.args[0], request, progress)
		},
		done: func(r api.ReturnResult) int64 { return r.Returned },
		add:  addReturnResult,
	}.run(request.IDs, &total)
	return total, err
}

func addReturnResult(total *api.ReturnResult, r api.ReturnResult) {
	total.Returned += r.Returned
	total.CircuitOpen += r.CircuitOpen
	total.Remaining += r.Remaining
	total.Failed = append(total.Failed, r.Failed...)
	total.Position = r.Position
	for _, q := range r.Queues {
		i, known := slices.BinarySearchFunc(total.Queues, q, func(a, b api.ReturnedToQueue) int { return strings.Compare(a.Channel, b.Channel) })
		if !known {
			total.Queues = slices.Insert(total.Queues, i, api.ReturnedToQueue{Channel: q.Channel})
		}
		total.Queues[i].Returned += q.Returned
	}
	for _, s := range r.Skipped {
		if i := slices.IndexFunc(total.Skipped, func(known api.SkippedReturns) bool { return known.ReturnObstacle == s.ReturnObstacle }); i >= 0 {
			total.Skipped[i].Messages += s.Messages
		} else {
			total.Skipped = append(total.Skipped, s)
		}
	}
}

func (c *call) showReturn(request *api.ReturnRequest, result *api.ReturnResult) error {
	err := c.show(*result, func(t *table) {
		dryRunRow(t, request.DryRun)
		if result.Returned+result.Remaining == 0 && request.IDs == nil {
			t.row("0 returned: " + c.whyNothingToReturn(request.Filter != nil))
		} else {
			returnResultRows(t, result)
			returnAdviceRows(t, result.Skipped, request.To)
		}
		if result.Returned == 0 {
			c.adviseErrorQueues(t)
		}
	})
	noRoom := slices.ContainsFunc(result.Skipped, func(s api.SkippedReturns) bool { return s.Reason == "queue_full" })
	if err == nil && (len(result.Failed) > 0 || noRoom) {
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
	}
}

// returnAdviceRows names the commands that reach the messages that have stayed. to is the target that the user has named, if any.
func returnAdviceRows(t *table, skipped []api.SkippedReturns, to *string) {
	needTarget := false
	for _, s := range skipped {
		needTarget = needTarget || s.Reason == "not_dead_letter" || s.Reason == "source_gone"
		if s.Reason == "kept" && s.Channel != "" {
			republish := literal.ShellCommand("leat republish start", []string{s.Channel, *cmp.Or(to, &s.Channel)}, "--skip-links", "--id", "ID")
			t.row("see " + shellCommand("leat dead-letters list", s.Channel) + ", and then leat dead-letters recover")
			t.row("for a dead letter that has been removed since: " + republish + `, with the ID that leat message shows under "forwarded from"`)
		}
	}
	if needTarget {
		t.row("to move messages that have no queue to return to, add --to QUEUE")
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
