package trace

import (
	"cmp"
	"context"
	"slices"

	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// Limits on a flow across all its pages, in addition to MaxAncestors.
const (
	maxFlowMessages    = 10_000
	maxFlowGenerations = 1000 // generations of descendants, summed over all branches
)

// flowWalk builds one page of a message's flow: the graph of its causes, its copies and the messages it caused, nearest
// first. Each page repeats the traversal of the earlier ones, but loads a message's history only if the message is on
// this page or its copies are needed.
type flowWalk struct {
	family
	filter   FlowFilter
	after    flowSortKey
	pageKeys []flowSortKey // this page's messages, plus one extra if there is a next page

	visited            map[domain.MessageID]bool             // messages already placed in the flow
	creationByID       map[domain.MessageID]*record.Creation // cache of message lookups; nil for a message that the history lacks
	generationCount    int                                   // number of generations descended so far
	findCausedMessages causedMessageFinder
	truncated          bool
	causesIndexLags    bool // the index of causes lags behind the log, so findCausedMessages may miss messages
	limitReached       bool // a limit was reached, so no more descendants are added
}

func newFlowWalk(v *history.View, f FlowFilter, after flowSortKey) *flowWalk {
	return &flowWalk{
		family: family{view: v, members: map[domain.MessageID]*lineageNode{}, capacityLeft: maxFlowMessages}, filter: f, after: after,
		visited: map[domain.MessageID]bool{}, creationByID: map[domain.MessageID]*record.Creation{},
	}
}

// readPage returns the page of a message's flow.
func (w *flowWalk) readPage(ctx context.Context, start *record.Creation) (flow Flow, err error) {
	w.creationByID[start.ID] = start
	line, err := w.addAncestors(ctx, start.ID)
	if err == nil && !w.isPageFull() && w.filter.Scope != FlowAncestors {
		err = w.addDescendants(ctx, line)
	}
	if err != nil {
		return flow, err
	}
	flow.Truncated = w.truncated
	if w.isPageFull() {
		w.pageKeys = w.pageKeys[:w.filter.Limit]
		flow.Next = w.pageKeys[len(w.pageKeys)-1].cursor()
	}
	ids := make([]domain.MessageID, len(w.pageKeys))
	for i, p := range w.pageKeys {
		ids[i] = p.id
	}
	slices.Sort(ids)
	members, err := w.loadNodes(ctx, ids)
	if err != nil {
		return flow, err
	}
	if err := w.explainDepartures(ctx, members); err != nil {
		return flow, err
	}
	list := make([]record.Creation, len(members))
	for i, r := range members {
		list[i] = r.creation
		flow.Messages = append(flow.Messages, r.toFlowMessage())
	}
	excerpts, err := w.view.Excerpts(ctx, list, previewBytes+1) // the extra byte shows whether a preview is cut
	for i, e := range excerpts {
		flow.Messages[i].fillFromExcerpt(e)
	}
	return flow, err
}

func (w *flowWalk) isPageFull() bool { return len(w.pageKeys) > w.filter.Limit }

// addAncestors adds the message and its ancestors, and returns them by generation.
func (w *flowWalk) addAncestors(ctx context.Context, id domain.MessageID) (line [][]domain.MessageID, err error) {
	for ids := []domain.MessageID{id}; len(ids) > 0; {
		if err := w.addGeneration(ctx, flowSortKey{generation: len(line)}, ids); err != nil {
			return nil, err
		}
		line = append(line, ids)
		if w.isPageFull() || w.filter.Scope == FlowDescendants {
			break
		}
		begun, err := w.loadCreations(ctx, ids)
		if err != nil {
			return nil, err
		}
		var parents []domain.MessageID
		for _, b := range begun {
			parents = append(append(parents, b.Parent), b.CausedBy...)
		}
		var cut bool
		ids, cut = w.unvisited(parents, 1+MaxAncestors-len(w.visited))
		w.truncated = w.truncated || cut
	}
	return line, nil
}

// addDescendants adds the requested message's descendants to the flow. If the scope is FlowAll, it then adds the other
// descendants of its ancestors, starting with its parents.
func (w *flowWalk) addDescendants(ctx context.Context, line [][]domain.MessageID) error {
	effectsOf, complete, err := newCausedMessageFinder(ctx, w.view)
	if err != nil {
		return err
	}
	w.findCausedMessages = effectsOf
	w.causesIndexLags = !complete
	w.truncated = w.truncated || !complete
	if cmp.Or(w.filter.Scope, FlowAll) != FlowAll {
		return w.addDescendantBranch(ctx, 1, line[0])
	}
	_, err = w.loadNodes(ctx, slices.Concat(line...)) // in one batch, because a long chain would otherwise take a query per ancestor
	for up := 0; err == nil && up < len(line); up++ {
		err = w.addDescendantBranch(ctx, up+1, line[up])
	}
	return err
}

// addDescendantBranch adds the descendants of the given messages to the flow as one branch, a generation at a time.
func (w *flowWalk) addDescendantBranch(ctx context.Context, branch int, ids []domain.MessageID) (err error) {
	for at := (flowSortKey{branch: branch, generation: 1}); !w.isPageFull() && !w.limitReached; at.generation++ {
		if ids, err = w.children(ctx, ids, w.rowLimit(at)); err != nil {
			return err
		}
		room := maxFlowMessages - len(w.visited)
		if w.generationCount == maxFlowGenerations {
			room = 0
		}
		ids, w.limitReached = w.unvisited(ids, room)
		w.truncated = w.truncated || w.limitReached
		if len(ids) == 0 {
			return nil
		}
		if err := w.addGeneration(ctx, at, ids); err != nil {
			return err
		}
		w.generationCount++
	}
	return nil
}

// rowLimit returns the row limit for looking up the messages that a generation has caused. It is large enough to fill the
// page or the whole flow, even if the lookup also returns every message found so far.
func (w *flowWalk) rowLimit(generation flowSortKey) int {
	if w.filter.Visible != nil || !generation.sortsAfter(w.after) { // fetch the maximum: any number of results may be hidden or belong to earlier pages
		return maxFlowMessages + 1
	}
	return len(w.visited) + w.filter.Limit + 1 - len(w.pageKeys)
}

// children returns the direct descendants of the given messages: their copies, their corrections, and the messages they
// caused. The effects argument limits the number of caused messages.
func (w *flowWalk) children(ctx context.Context, ids []domain.MessageID, effects int) ([]domain.MessageID, error) {
	members, err := w.loadNodes(ctx, ids)
	if err != nil {
		return nil, err
	}
	copies, err := w.readNewCopies(ctx, members, 0)
	if err != nil {
		return nil, err
	}
	children, err := w.findCausedMessages(ctx, ids, effects) // finds the messages they caused, even if they themselves have left the log
	for i := range copies {
		children = append(children, copies[i].ID)
		w.creationByID[copies[i].ID] = &copies[i]
	}
	for _, r := range members {
		children = append(children, r.correctionID)
		w.truncated = w.truncated || r.NextCopies != "" || r.State == ""
		r.NextCopies = ""
	}
	return children, err
}

// unvisited returns, in ascending order, the nonzero IDs that are not yet in the flow. The room argument limits their
// number, and cut reports whether any were omitted.
func (w *flowWalk) unvisited(ids []domain.MessageID, room int) (_ []domain.MessageID, cut bool) {
	slices.Sort(ids)
	ids = slices.DeleteFunc(slices.Compact(ids), func(id domain.MessageID) bool { return id == 0 || w.visited[id] })
	return ids[:min(len(ids), room)], len(ids) > room
}

// addGeneration marks one generation of messages as found, and appends to the page those that sort after the pagination cursor.
func (w *flowWalk) addGeneration(ctx context.Context, at flowSortKey, ids []domain.MessageID) error {
	var later []domain.MessageID
	for _, at.id = range ids {
		w.visited[at.id] = true
		if at.sortsAfter(w.after) {
			later = append(later, at.id)
		}
	}
	for some := range slices.Chunk(later, request.DefaultLimit) {
		if w.isPageFull() {
			break
		}
		visible, err := w.filterVisible(ctx, some)
		if err != nil {
			return err
		}
		for _, at.id = range visible {
			w.pageKeys = append(w.pageKeys, at)
		}
	}
	return nil
}

// filterVisible returns the messages that pass FlowFilter.Visible.
func (w *flowWalk) filterVisible(ctx context.Context, ids []domain.MessageID) (visible []domain.MessageID, err error) {
	if w.filter.Visible == nil {
		return ids, nil
	}
	begun, err := w.loadCreations(ctx, ids)
	for _, b := range begun {
		if w.filter.Visible(b.Channel) {
			visible = append(visible, b.ID)
		}
	}
	return visible, err
}

// loadCreations looks up how each message entered its channel. It keeps their order, and omits those that the history lacks.
func (w *flowWalk) loadCreations(ctx context.Context, ids []domain.MessageID) (begun []record.Creation, err error) {
	var unread []domain.MessageID
	for _, id := range ids {
		if _, known := w.creationByID[id]; !known {
			w.creationByID[id] = nil
			unread = append(unread, id)
		}
	}
	if len(unread) > 0 {
		read, err := w.view.Creations(ctx, unread)
		if err != nil {
			return nil, err
		}
		for i := range read {
			w.creationByID[read[i].ID] = &read[i]
		}
	}
	for _, id := range ids {
		if b := w.creationByID[id]; b != nil {
			begun = append(begun, *b)
		}
	}
	return begun, nil
}

// loadNodes returns the messages with the given IDs, loading the event history of any that are not yet cached.
func (w *flowWalk) loadNodes(ctx context.Context, ids []domain.MessageID) (members []*lineageNode, err error) {
	begun, err := w.loadCreations(ctx, ids)
	if err != nil {
		return nil, err
	}
	unread := slices.DeleteFunc(slices.Clone(begun), func(b record.Creation) bool { return w.members[b.ID] != nil })
	for some := range slices.Chunk(w.addMembers(unread), request.DefaultLimit) { // in chunks, because the messages of one call share its event limit
		if err := w.readEvents(ctx, some); err != nil {
			return nil, err
		}
	}
	for _, b := range begun {
		members = append(members, w.members[b.ID])
	}
	return members, nil
}
