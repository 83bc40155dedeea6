package cli

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"leat/api"
	"leat/api/client"
)

func purgeCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "purge <queue>",
		Short: "Remove all ready, delayed and held messages of a queue",
		Long: "Remove all ready and delayed messages of a queue, and those that its circuits hold. Messages in flight and\n" +
			"other dead letters stay, and the log keeps every message. To include the messages that workers have\n" +
			"prefetched, run leat pause first. The command asks before it removes anything, and leaves the messages that\n" +
			"arrive while it asks. Without a terminal it needs --yes.",
	}
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask before removing them")
	cmd.RunE = c.withBroker(func(c *call) error {
		var request api.PurgeRequest
		if !*yes {
			if err := c.confirmPurge(&request); err != nil {
				return err
			}
		}
		result, err := c.broker.PurgeSelected(c.ctx(), c.args[0], request)
		if err != nil {
			return withInterruptionNote(err, "either all of the messages are removed or none, because that is one transaction",
				"if leat peek still lists them, run the command again, which also removes those that have come since")
		}
		text := pluralize(result.Purged, "message") + " removed" + leftInFlightText(result.InFlight)
		if result.Purged+result.InFlight == 0 {
			text += ": " + c.whyNotPurged()
		}
		return c.printResult(result, "%s", text)
	})
	return cmd
}

// leftInFlightText continues the result of a cancellation or a purge. The broker's warning says what to do.
func leftInFlightText(messages int64) string {
	if messages == 0 {
		return ""
	}
	return fmt.Sprintf("; %d in flight left", messages)
}

var errNotPurged = errors.New("nothing was removed")

// confirmPurge shows what a purge would remove, and asks. It narrows the request to the messages that it has counted, unless
// the broker does not say where its count ends.
func (c *call) confirmPurge(request *api.PurgeRequest) error {
	if err := c.requireTerminal(); err != nil {
		return err
	}
	plan, err := c.broker.PurgeSelected(c.ctx(), c.args[0], api.PurgeRequest{DryRun: true})
	if err != nil {
		return err
	}
	request.ToID = plan.ToID
	what, later := pluralize(plan.Purged-plan.Held, "ready or delayed message"), "stay"
	if plan.Held > 0 {
		what += " and " + pluralize(plan.Held, "held message")
	}
	if plan.ToID == 0 {
		later = "are removed too"
	}
	err = c.confirm(fmt.Sprintf("Messages that wait for a retry count as delayed. Those that arrive before you answer %s.\n"+
		"Failed dead letters stay, and so do the %d in flight, unless they return to the queue before you answer.\n%s\nRemove %s of %s?",
		later, plan.InFlight, undoPurgeText, what, terminalSafe(c.args[0])))
	if err != nil || plan.ToID == 0 {
		return err
	}
	return c.recountPurge(plan)
}

// recountPurge refuses a purge that has grown within its bound. A transaction that was open during the count can commit
// earlier IDs, and a recovered dead letter keeps its own.
func (c *call) recountPurge(plan api.PurgeResult) error {
	now, err := c.broker.PurgeSelected(c.ctx(), c.args[0], api.PurgeRequest{ToID: plan.ToID, DryRun: true})
	if err != nil {
		return err
	}
	if now.Purged > plan.Purged+plan.InFlight {
		return fmt.Errorf("%w, because the purge would now take %s: run the command again", errNotPurged, pluralize(now.Purged, "message"))
	}
	return nil
}

const undoPurgeText = "While the log keeps the removed messages, leat republish can publish them again."

// confirmDeadLetterPurge shows what a request selects, and asks. It then narrows the request to the dead letters that it
// has counted, so that none that dies meanwhile is removed unseen.
func (c *call) confirmDeadLetterPurge(request *api.PurgeDeadLettersRequest) error {
	if err := c.requireTerminal(); err != nil {
		return err
	}
	question := func(what string) string {
		return fmt.Sprintf("%s\nRemove %s of %s?", undoPurgeText, what, terminalSafe(c.args[0]))
	}
	if len(request.IDs) > 0 {
		return c.confirm(question(pluralize(len(request.IDs), "dead letter")))
	}
	dry := *request
	dry.DryRun = true
	plan, err := c.broker.PurgeDeadLetters(c.ctx(), c.args[0], dry, nil)
	if err != nil {
		return err
	}
	filter := cmp.Or(request.Filter, &api.DeadLettersFilter{})
	if filter.DiedBefore == nil || filter.DiedBefore.After(plan.Preview.CountedAt) {
		filter.DiedBefore = &plan.Preview.CountedAt
	}
	*request = api.PurgeDeadLettersRequest{Filter: filter}
	found, err := c.broker.DeadLetterGroups(c.ctx(), groupsSelectedBy(c.args[0], filter))
	if err != nil {
		return err
	}
	var summary strings.Builder
	for _, g := range found.Groups {
		fmt.Fprintf(&summary, "%8d  %s", g.Messages, briefReason(g.Reason, "", g.ErrorClass))
		if g.Reason == "circuit_open" {
			summary.WriteString(": these have not failed, but followed a failed message of their key")
		}
		summary.WriteString("\n")
	}
	return c.confirm(summary.String() + question(pluralize(plan.Purged, "dead letter")))
}

// groupsSelectedBy returns the query that counts, by error class, what the flags of a purge select.
func groupsSelectedBy(queue string, f *api.DeadLettersFilter) client.DeadLetterGroupsFilter {
	groups := client.DeadLetterGroupsFilter{Queue: queue, ByClass: true}
	groups.RoutingKey = f.RoutingKey
	if f.WithoutKey {
		groups.RoutingKey = new("")
	}
	groups.Reason = *cmp.Or(f.Reason, new(""))
	groups.Detail = f.Detail
	groups.ErrorClass = f.ErrorClass
	groups.DiedAfter = *cmp.Or(f.DiedAfter, &time.Time{})
	groups.DiedBefore = *cmp.Or(f.DiedBefore, &time.Time{})
	return groups
}

// inputIsTerminal reports whether the input of the command is a terminal.
func (c *call) inputIsTerminal() bool {
	file, ok := c.cmd.InOrStdin().(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// requireTerminal returns a usage error if stdin is not a terminal, which a confirmation prompt needs.
func (c *call) requireTerminal() error {
	if !c.inputIsTerminal() {
		return usageErrorf(c.cmd, "%s asks before it removes anything, which needs a terminal: give --yes", c.cmd.Name())
	}
	return nil
}

// confirm names the log, and asks a question on a terminal.
func (c *call) confirm(question string) error {
	if err := c.requireTerminal(); err != nil {
		return err
	}
	c.printLogIdentity()
	fmt.Fprintf(c.cmd.ErrOrStderr(), "%s [y/N] ", question)
	response, err := bufio.NewReader(c.cmd.InOrStdin()).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read response: %w", err)
	}
	if response = strings.ToLower(strings.TrimSpace(response)); response != "y" && response != "yes" {
		return errNotPurged
	}
	return nil
}
