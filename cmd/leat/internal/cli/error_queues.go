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

// fetchErrorQueuesForHint describes the error queues of the queue in the first argument, and that queue if it is one. A failed request only
// leaves them out.
func (c *call) fetchErrorQueuesForHint() []api.ErrorQueue {
	filter := client.DeadLetterGroupsFilter{Queue: c.args[0]}
	filter.Limit = 1
	found, _ := c.broker.DeadLetterGroups(c.ctx(), filter)
	return found.ErrorQueues
}

// explainEmptyList says where the failures are if the queue in the first argument has forwarded them to the given queues, or is an error
// queue itself.
func (c *call) explainEmptyList(forwardedTo []string) {
	found := c.fetchErrorQueuesForHint()
	for _, errorQueue := range forwardedTo {
		c.printNote("%s", returnAdvice(c.args[0], errorQueue, found))
	}
	for i, queue := range found {
		if slices.Contains(forwardedTo, queue.Queue) {
			found[i].Fix = "" // it would also return the failures of other queues
		}
	}
	c.noteErrorQueues(found)
}

// adviseErrorQueues helps a user who has named the queue in which messages failed, instead of its error queue. A failure only
// leaves the advice out.
func (c *call) adviseErrorQueues(t *table) {
	page, _ := c.broker.DeadLetters(c.ctx(), c.args[0], client.DeadLettersFilter{MessagesFilter: client.MessagesFilter{Limit: 1, NoPayload: true}})
	c.forwardedToRows(t, page.ErrorQueues)
}

// forwardedToRows says what to do about the messages that the queue in the first argument has forwarded to the given queues.
func (c *call) forwardedToRows(t *table, forwardedTo []string) {
	if len(forwardedTo) == 0 {
		return
	}
	found := c.fetchErrorQueuesForHint()
	for _, errorQueue := range forwardedTo {
		t.row(returnAdvice(c.args[0], errorQueue, found))
	}
}

// returnAdvice advises no return if the broker advises none. After one ack in a delay queue, its healthy work looks like failures that have expired.
func returnAdvice(queue, errorQueue string, found []api.ErrorQueue) string {
	if slices.ContainsFunc(found, func(q api.ErrorQueue) bool { return q.Queue == errorQueue && q.Fix == "" }) {
		return fmt.Sprintf("%s has moved messages to %s because they expired or overflowed", queue, errorQueue)
	}
	return fmt.Sprintf("%s moves its dead letters to the error queue %s; to send them back: %s",
		queue, errorQueue, literal.ShellCommand("leat dead-letters return", []string{errorQueue}, "--from", queue))
}
