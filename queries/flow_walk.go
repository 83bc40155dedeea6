package queries

import (
	"cmp"
	"context"
	"slices"

	"leat/eventstore"
)

// Limits on a flow across all its pages, in addition to maxAncestors.
const (
	maxFlowMessages    = 10_000
	maxFlowGenerations = 1000 // generations of descendants, summed over all branches
)

// flowWalk builds one page of a message's flow: the graph of its causes, its copies and the messages it caused, nearest
// first. Each page repeats the traversal of the earlier ones, but loads a message's history only if the message is on
// this page or its copies are needed.
type flowWalk struct {
	family
	filter FlowFilter
	after  flowSortKey
	page   []flowSortKey // this page's messages, plus one extra if there is a next page

	found       map[eventstore.MessageID]bool       // messages already placed in the flow
	beginnings  map[eventstore.MessageID]*beginning // cache of message lookups; nil for a message that the source lacks
	generations int                                 // number of generations descended so far
	effectsOf   effectFinder
	truncated   bool
	indexLags   bool // the index of causes lags behind the log, so effectsOf may miss messages
	exhausted   bool // a limit was reached, so no more descendants are added
}

func newFlowWalk(q *Queries, f FlowFilter, after flowSortKey) *flowWalk {
	return &flowWalk{
		family: family{queries: q, members: map[eventstore.MessageID]*lineageNode{}, remaining: maxFlowMessages}, filter: f, after: after,
		found: map[eventstore.MessageID]bool{}, beginnings: map[eventstore.MessageID]*beginning{},
	}
}

// read returns the page of a message's flow.
func (w *flowWalk) read(ctx context.Context, start *beginning) (flow Flow, err error) {
	w.beginnings[start.ID] = start
	line, err := w.ascend(ctx, start.ID)
	if err == nil && !w.isPageFull() && w.filter.Scope != FlowAncestors {
		err = w.addDescendants(ctx, line)
	}
	if err != nil {
		return flow, err
	}
	if flow.Truncated = w.truncated; w.isPageFull() {
		w.page = w.page[:w.filter.Limit]
		flow.Next = w.page[len(w.page)-1].cursor()
	}
	ids := make([]eventstore.MessageID, len(w.page))
	for i, p := range w.page {
		ids[i] = p.id
	}
	slices.Sort(ids)
	members, err := w.visit(ctx, ids)
	if err != nil {
		return flow, err
	}
	list := make([]beginning, len(members))
	for i, r := range members {
		list[i], flow.Messages = r.beginning, append(flow.Messages, r.inFlow())
	}
	excerpts, err := w.queries.source.excerpts(ctx, list)
	for i, e := range excerpts {
		flow.Messages[i].describe(e)
	}
	return flow, err
}

func (w *flowWalk) isPageFull() bool { return len(w.page) > w.filter.Limit }

// ascend adds the message and its ancestors, and returns them by generation.
func (w *flowWalk) ascend(ctx context.Context, id eventstore.MessageID) (line [][]eventstore.MessageID, err error) {
	for ids := []eventstore.MessageID{id}; len(ids) > 0; {
		if err := w.add(ctx, flowSortKey{generation: len(line)}, ids); err != nil {
			return nil, err
		}
		if line = append(line, ids); w.isPageFull() || w.filter.Scope == FlowDescendants {
			break
		}
		begun, err := w.begin(ctx, ids)
		if err != nil {
			return nil, err
		}
		var parents []eventstore.MessageID
		for _, b := range begun {
			parents = append(append(parents, b.Parent), b.CausedBy...)
		}
		var cut bool
		ids, cut = w.unvisited(parents, 1+maxAncestors-len(w.found))
		w.truncated = w.truncated || cut
	}
	return line, nil
}

// addDescendants adds the requested message's descendants to the flow. If the scope is FlowAll, it then adds the other
// descendants of its ancestors, starting with its parents.
func (w *flowWalk) addDescendants(ctx context.Context, line [][]eventstore.MessageID) error {
	effectsOf, complete, err := w.queries.source.effectIndex(ctx)
	if err != nil {
		return err
	}
	w.effectsOf, w.indexLags, w.truncated = effectsOf, !complete, w.truncated || !complete
	if cmp.Or(w.filter.Scope, FlowAll) != FlowAll {
		return w.descend(ctx, 1, line[0])
	}
	_, err = w.visit(ctx, slices.Concat(line...)) // in one batch, because a long chain would otherwise take a query per ancestor
	for up := 0; err == nil && up < len(line); up++ {
		err = w.descend(ctx, up+1, line[up])
	}
	return err
}

// descend adds the descendants of the given messages to the flow as one branch, a generation at a time.
func (w *flowWalk) descend(ctx context.Context, branch int, ids []eventstore.MessageID) (err error) {
	for at := (flowSortKey{branch: branch, generation: 1}); !w.isPageFull() && !w.exhausted; at.generation++ {
		if ids, err = w.children(ctx, ids, w.rowLimit(at)); err != nil {
			return err
		}
		room := maxFlowMessages - len(w.found)
		if w.generations == maxFlowGenerations {
			room = 0
		}
		ids, w.exhausted = w.unvisited(ids, room)
		if w.truncated = w.truncated || w.exhausted; len(ids) == 0 {
			return nil
		}
		if err := w.add(ctx, at, ids); err != nil {
			return err
		}
		w.generations++
	}
	return nil
}

// rowLimit returns the row limit for looking up the messages that a generation has caused. It is large enough to fill the
// page or the whole flow, even if the lookup also returns every message found so far.
func (w *flowWalk) rowLimit(generation flowSortKey) int {
	if w.filter.Visible != nil || !generation.follows(w.after) { // fetch the maximum: any number of results may be hidden or belong to earlier pages
		return maxFlowMessages + 1
	}
	return len(w.found) + w.filter.Limit + 1 - len(w.page)
}

// children returns the direct descendants of the given messages: their copies, their corrections, and the messages they
// caused. The effects argument limits the number of caused messages.
func (w *flowWalk) children(ctx context.Context, ids []eventstore.MessageID, effects int) ([]eventstore.MessageID, error) {
	members, err := w.visit(ctx, ids)
	if err != nil {
		return nil, err
	}
	copies, err := w.copies(ctx, members, 0)
	if err != nil {
		return nil, err
	}
	children, err := w.effectsOf(ctx, ids, effects) // finds the messages they caused, even if they themselves have left the log
	for i := range copies {
		children, w.beginnings[copies[i].ID] = append(children, copies[i].ID), &copies[i]
	}
	for _, r := range members {
		children = append(children, r.correction)
		w.truncated = w.truncated || r.NextCopies != "" || r.State == ""
		r.NextCopies = ""
	}
	return children, err
}

// unvisited returns, in ascending order, the nonzero IDs that are not yet in the flow. The room argument limits their
// number, and cut reports whether any were omitted.
func (w *flowWalk) unvisited(ids []eventstore.MessageID, room int) (_ []eventstore.MessageID, cut bool) {
	slices.Sort(ids)
	ids = slices.DeleteFunc(slices.Compact(ids), func(id eventstore.MessageID) bool { return id == 0 || w.found[id] })
	return ids[:min(len(ids), room)], len(ids) > room
}

// add marks one generation of messages as found, and appends to the page those that sort after the pagination cursor.
func (w *flowWalk) add(ctx context.Context, at flowSortKey, ids []eventstore.MessageID) error {
	var later []eventstore.MessageID
	for _, at.id = range ids {
		if w.found[at.id] = true; at.follows(w.after) {
			later = append(later, at.id)
		}
	}
	for some := range slices.Chunk(later, DefaultLimit) {
		if w.isPageFull() {
			break
		}
		visible, err := w.visible(ctx, some)
		if err != nil {
			return err
		}
		for _, at.id = range visible {
			w.page = append(w.page, at)
		}
	}
	return nil
}

// visible returns the messages that pass FlowFilter.Visible.
func (w *flowWalk) visible(ctx context.Context, ids []eventstore.MessageID) (visible []eventstore.MessageID, err error) {
	if w.filter.Visible == nil {
		return ids, nil
	}
	begun, err := w.begin(ctx, ids)
	for _, b := range begun {
		if w.filter.Visible(b.Channel) {
			visible = append(visible, b.ID)
		}
	}
	return visible, err
}

// begin looks up how each message entered its channel. It keeps their order, and omits those that the source lacks.
func (w *flowWalk) begin(ctx context.Context, ids []eventstore.MessageID) (begun []beginning, err error) {
	var unread []eventstore.MessageID
	for _, id := range ids {
		if _, known := w.beginnings[id]; !known {
			w.beginnings[id], unread = nil, append(unread, id)
		}
	}
	if len(unread) > 0 {
		read, err := w.queries.source.beginnings(ctx, unread)
		if err != nil {
			return nil, err
		}
		for i := range read {
			w.beginnings[read[i].ID] = &read[i]
		}
	}
	for _, id := range ids {
		if b := w.beginnings[id]; b != nil {
			begun = append(begun, *b)
		}
	}
	return begun, nil
}

// visit returns the messages with the given IDs, loading the event history of any that are not yet cached.
func (w *flowWalk) visit(ctx context.Context, ids []eventstore.MessageID) (members []*lineageNode, err error) {
	begun, err := w.begin(ctx, ids)
	if err != nil {
		return nil, err
	}
	unread := slices.DeleteFunc(slices.Clone(begun), func(b beginning) bool { return w.members[b.ID] != nil })
	for some := range slices.Chunk(w.enter(unread), DefaultLimit) { // in chunks, because the messages of one call share its event limit
		if err := w.readEvents(ctx, some); err != nil {
			return nil, err
		}
	}
	for _, b := range begun {
		members = append(members, w.members[b.ID])
	}
	return members, nil
}
