package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/queries"
)

// readFlow reads pages until it has the filter's limit of messages, or all of them. It returns them in the order of their ids.
func (c *call) readFlow(id domain.MessageID, f client.FlowFilter) (api.Flow, error) {
	flow := api.Flow{MessageID: id, Messages: []api.FlowMessage{}}
	for {
		page, err := c.broker.Flow(c.ctx(), id, f)
		if err != nil {
			return flow, err
		}
		flow.Messages = append(flow.Messages, page.Messages...)
		flow.NextCursor = page.NextCursor
		flow.Truncated = flow.Truncated || page.Truncated
		flow.Behind = cmp.Or(flow.Behind, page.Behind)
		if len(page.Omitted) > len(flow.Omitted) {
			flow.Omitted = page.Omitted
		}
		if len(page.Missing) > len(flow.Missing) { // each page lists the gaps from its oldest message on
			flow.Missing = page.Missing
		}
		f.Cursor = page.NextCursor
		f.Limit -= len(page.Messages)
		if f.Cursor == "" || f.Limit <= 0 {
			slices.SortFunc(flow.Messages, func(a, b api.FlowMessage) int { return cmp.Compare(a.MessageID, b.MessageID) })
			return flow, nil
		}
	}
}

func (c *call) showFlow(id domain.MessageID, f client.FlowFilter, wait client.FlowWaitConfig) error {
	var (
		awaited api.Flow
		failure error
	)
	if wait.Timeout > 0 {
		if _, err := c.broker.Flow(c.ctx(), id, client.FlowFilter{Scope: f.Scope, Cursor: f.Cursor, Limit: 1}); err != nil {
			return err // report an invalid flag before waiting
		}
		awaited, failure = c.broker.WaitForFlowWith(c.ctx(), id, wait)
		if _, ok := errors.AsType[*client.FlowError](failure); ok {
			failure = &exitError{exitFailed, terminalSafe(failure.Error())}
		} else if failure != nil {
			return failure
		}
	}
	read := func(cursor string) (api.Flow, string, error) {
		f.Cursor = cursor
		flow, err := c.readFlow(id, f)
		flow.Outcome = awaited.Outcome
		flow.Summary = awaited.Summary
		flow.Unfinished = awaited.Unfinished
		return flow, flow.NextCursor, err
	}
	return cmp.Or(showPages(c, f.Cursor, read, func(t *table, flow api.Flow) {
		flowTable(t, flow)
		for _, step := range flow.Unfinished {
			if step.Status == queries.StepDelayed {
				t.row(fmt.Sprintf("message %d in %s is delayed on purpose, and was not awaited", step.MessageID, step.Channel))
			}
		}
		if flow.NextCursor != "" {
			t.row("there are more distant messages: run the command again with --cursor " + flow.NextCursor)
		}
		missingRows(t, flow.Missing, "the flow may have had more messages")
		if flow.Behind != "" {
			t.row("the newest messages of the flow may be missing: " + lagExplanations[flow.Behind])
		} else if flow.Truncated && flow.Missing == nil {
			t.row("the flow is too large to follow to all its ends: trace one of its outer messages")
		}
	}), failure)
}

func flowTable(t *table, flow api.Flow) {
	nodes := make([]flowNode, len(flow.Messages))
	for i, m := range flow.Messages {
		nodes[i] = flowNode{m.MessageID, m.ParentMessageID, m.CausedBy}
	}
	t.row("MESSAGE", "CHANNEL", "TIME", "WAITED", "TOOK", "STATE", "SOURCE", "KEY", "PUBLISHER", "CONTENT")
	for _, line := range drawTree(nodes) {
		m := flow.Messages[line.index]
		waited := elapsedText(&m.PublishedAt, cmp.Or(m.DeliveredAt, m.SettledAt))
		took := elapsedText(m.DeliveredAt, m.SettledAt)
		t.row(line.text, m.Channel, m.PublishedAt, waited, took, flowState(m), flowSource(m),
			textOrDash(m.RoutingKey), textOrDash(m.Publisher), flowContentText(m))
	}
	for _, m := range flow.Messages {
		foreignCausesRow(t, m.MessageID, m.ForeignCauses)
	}
}

// flowContentText says what a message is: its type, or else the start of its payload.
func flowContentText(m api.FlowMessage) string {
	if m.Erased {
		return "(erased)"
	}
	return truncateText(cmp.Or(m.Type, m.Preview, emptyCell))
}

func elapsedText(from, to *time.Time) string {
	if from == nil || to == nil {
		return emptyCell
	}
	d := max(to.Sub(*from), 0)
	if d >= time.Minute {
		return d.Round(time.Second).String()
	}
	return d.Round(time.Millisecond).String()
}

func flowState(m api.FlowMessage) string {
	state := stateText(cmp.Or(m.State, emptyCell), m.Cancelled)
	reason := ""
	switch {
	case m.Forwarded != nil:
		state = forwardedText(m.Forwarded)
		reason = forwardedReason(m.Forwarded)
	case m.Returned != nil && m.Via != "redrive":
		state = returnedToText(m.Returned) + " by " + textOrDash(m.Returned.By)
	case m.Reason != "":
		reason = terminalSafe(m.Reason)
	}
	if m.Attempts > 1 {
		state += fmt.Sprintf(", %d attempts", m.Attempts)
	}
	if reason != "" {
		state += ": " + reason
	}
	return state
}

// flowSource says where a message came from.
func flowSource(m api.FlowMessage) string {
	how := derivationText(m.Via)
	if m.Returned != nil && m.Via == "redrive" {
		how = returnedFromText(m.Returned) + ", as a copy of"
	}
	return parentAndCausesText(how, m.ParentMessageID, m.CausedBy)
}

// derivationText says how a message came from its parent.
func derivationText(how string) string {
	if how == "correction" {
		return "correction of"
	}
	return copyReason(how)
}

// parentAndCausesText lists a message's parent and all its causes. The tree can show only one of them.
func parentAndCausesText(how string, parent domain.MessageID, causes []domain.MessageID) string {
	var parts []string
	if parent != 0 {
		parts = append(parts, fmt.Sprintf("%s %d", how, parent))
	}
	if len(causes) > 0 {
		parts = append(parts, "caused by "+idList(causes))
	}
	return cmp.Or(strings.Join(parts, "; "), emptyCell)
}

func idList(ids []domain.MessageID) string {
	return strings.ReplaceAll(api.FormatCauses(ids), ",", ", ")
}

// flowNode is a message with the edges that lead to it.
type flowNode struct {
	id, parent domain.MessageID
	causes     []domain.MessageID
}

// treeLine is one line of a drawn tree: a node's index, and its id prefixed with the branch characters.
type treeLine struct {
	index int
	text  string
}

// maxTreeIndentDepth is the level from which a tree is not indented further, so that a long chain stays readable.
const maxTreeIndentDepth = 12

// drawTree puts each node below its parent, or else below its latest cause. The nodes are in the order of their ids.
func drawTree(nodes []flowNode) (lines []treeLine) {
	const top = -1
	index := map[domain.MessageID]int{}
	below := map[int][]int{}
	for i, n := range nodes {
		above := top
		for _, id := range slices.Concat(n.causes, []domain.MessageID{n.parent}) {
			if j, shown := index[id]; shown {
				above = j
			}
		}
		index[n.id] = i
		below[above] = append(below[above], i)
	}
	var draw func(above, depth int, indent string)
	draw = func(above, depth int, indent string) {
		for n, i := range below[above] {
			branch, trunk := "├─ ", "│  "
			switch {
			case above == top:
				branch, trunk = "", ""
			case depth > maxTreeIndentDepth:
				branch, trunk = "…  ", ""
			case n == len(below[above])-1:
				branch, trunk = "└─ ", "   "
			}
			lines = append(lines, treeLine{i, indent + branch + nodes[i].id.String()})
			draw(i, depth+1, indent+trunk)
		}
	}
	draw(top, 0, "")
	return lines
}
