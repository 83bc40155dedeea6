package cli

import (
	"fmt"
	"slices"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/literal"
)

// noteErrorQueues tells whoever looks for dead letters about the failures that wait in error queues.
func (c *call) noteErrorQueues(found []api.ErrorQueue) {
	if c.machineReadable {
		return
	}
	for _, queue := range found {
		text := fmt.Sprintf("the error queue %s has %s; see %s", queue.Queue, pluralize(queue.Messages, "message"), shellCommand("leat peek", queue.Queue))
		if queue.Fix != "" {
			text += ", and once the cause is fixed: " + terminalSafe(queue.Fix)
		}
		c.printNote("%s", text)
	}
}

// explainEmptyList says where the failures are if the queue in the first argument has forwarded them to the given queues, or is an error
// queue itself. A failed request only leaves a part of that out.
func (c *call) explainEmptyList(forwardedTo []string) {
	for _, errorQueue := range forwardedTo {
		c.printNote("%s", returnAdvice(c.args[0], errorQueue))
	}
	filter := client.DeadLetterGroupsFilter{Queue: c.args[0]}
	filter.Limit = 1
	found, _ := c.broker.DeadLetterGroups(c.ctx(), filter)
	for i, queue := range found.ErrorQueues {
		if slices.Contains(forwardedTo, queue.Queue) {
			found.ErrorQueues[i].Fix = "" // it would also return the failures of other queues
		}
	}
	c.noteErrorQueues(found.ErrorQueues)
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
