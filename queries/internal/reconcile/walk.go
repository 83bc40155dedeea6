package reconcile

import (
	"cmp"
	"context"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
)

// Limits on one traversal of message descendants during a reconciliation.
const (
	walkBatchSize = 1 << 15 // source messages per walk
	maxWalkDepth  = 1000    // maximum number of generations
)

// effectWalk traverses the descendants of a batch of messages (their copies, their corrections and the messages they
// caused), one generation at a time. It stops at messages in the target channel.
type effectWalk struct {
	*reconciler
	sources          []effectNode                     // the batch's source messages, in order
	nodes            map[domain.MessageID]*effectNode // all visited messages, except those in the target channel
	edges            []effectEdge
	targetEdges      []targetEdge
	runs             map[runsKey]*messageRuns
	deadLetterCopies map[domain.Position]bool // the events that have copied or corrected dead letters
	nextGeneration   []*effectNode            // the messages to visit at the next depth
	truncated        bool                     // the traversal hit its size limit and omitted descendants
}

type effectEdge struct {
	parent, child *effectNode
	isCausal      bool // the child is an effect, not a copy or a correction
}

// targetEdge leads to a message in the target channel.
type targetEdge struct {
	effectNode
	parent   *effectNode
	atMicros int64
	isCausal bool
}

func (w *effectWalk) run(ctx context.Context, batch []arrival) error {
	ancestors, err := w.readAncestors(ctx, batch) // first, because it may replace the tiers, and with them their cached channels
	if err != nil {
		return err
	}
	w.nodes = make(map[domain.MessageID]*effectNode, len(batch))
	w.sources = make([]effectNode, len(batch))
	w.nextGeneration = make([]*effectNode, 0, len(batch))
	for i := range batch {
		c, err := w.tierAt(batch[i].position).channelOf(ctx, &batch[i])
		if err != nil {
			return err
		}
		w.sources[i] = effectNodeOf(&batch[i], c)
		w.add(&w.sources[i])
	}
	w.runs = map[runsKey]*messageRuns{}
	w.deadLetterCopies = map[domain.Position]bool{}
	for _, m := range ancestors {
		c, err := w.tierAt(m.position).channelOf(ctx, &m)
		if err != nil {
			return err
		}
		if w.nodes[m.id] == nil {
			root := effectNodeOf(&m, c)
			root.isUpstream = c.name != w.Source
			w.add(&root)
		}
	}
	for depth := 0; len(w.nextGeneration) > 0; depth++ {
		generation := w.nextGeneration
		w.nextGeneration = nil
		if depth < maxWalkDepth && !w.truncated {
			if err := w.expand(ctx, generation); err != nil {
				return err
			}
		}
		if depth == maxWalkDepth || w.truncated {
			for _, n := range generation {
				n.descendantsTruncated = true
			}
		}
	}
	if err := w.readTargetWithdrawals(ctx); err != nil {
		return err
	}
	if err := w.judgeStreams(ctx); err != nil {
		return err
	}
	w.propagateResults()
	return w.dateMessages(ctx)
}

// readTargetWithdrawals finds out which messages in the target channel were withdrawn, and whether a consumer got them before.
func (w *effectWalk) readTargetWithdrawals(ctx context.Context) error {
	slices.SortFunc(w.targetEdges, func(a, b targetEdge) int { return cmp.Compare(a.id, b.id) })
	var nodes []*effectNode
	for i := range w.targetEdges {
		if w.targetEdges[i].state == stateWaiting { // it is in a queue
			nodes = appendDoubling(nodes, &w.targetEdges[i].effectNode)
		}
	}
	err := w.eachChange(ctx, nodes, false, func(c *stateChange, n *effectNode) { n.apply(c, w.cursor.Judged) })
	if err != nil {
		return err
	}
	return w.eachChange(ctx, slices.DeleteFunc(nodes, func(n *effectNode) bool { return !n.withdrawn }), true, func(c *stateChange, n *effectNode) {
		n.delivered = n.delivered || c.kind == eventstore.MessageDelivered
	})
}

func (w *effectWalk) add(n *effectNode) {
	w.nodes[n.id] = n
	w.nextGeneration = append(w.nextGeneration, n)
}

// capacityLeft is how many more messages or edges the walk may hold.
func (w *effectWalk) capacityLeft() int { return max(0, w.bounds.WalkSize-len(w.edges)) }

// expand processes one level of the traversal: it loads the messages' states, and adds their copies, their corrections
// and the messages they caused.
func (w *effectWalk) expand(ctx context.Context, generation []*effectNode) error {
	slices.SortFunc(generation, func(a, b *effectNode) int { return cmp.Compare(a.id, b.id) })
	made, err := w.applyStateChanges(ctx, generation)
	if err == nil {
		err = w.addCopies(ctx, made)
	}
	if err != nil || w.truncated {
		return err
	}
	onTheWay := slices.DeleteFunc(slices.Clone(generation), func(n *effectNode) bool { return n.onlyForReturn })
	if len(onTheWay) == 0 {
		return nil
	}
	return w.addEffects(ctx, onTheWay)
}

// applyStateChanges reads the messages' events and updates their states. It returns the positions of the events that copied
// or corrected them.
func (w *effectWalk) applyStateChanges(ctx context.Context, generation []*effectNode) (made []domain.Position, err error) {
	var last domain.Position
	err = w.eachChange(ctx, generation, false, func(c *stateChange, n *effectNode) {
		if c.position != last {
			last = c.position
			if w.truncated = w.truncated || len(made) > 2*w.bounds.WalkSize; !w.truncated { // twice the limit, because an event may be visited twice
				made = append(made, c.copyPositions...)
			}
			for _, p := range c.copyPositions {
				if c.reason == record.CauseDeadLetter || c.reason == "redrive" || c.reason == record.CauseCorrection {
					w.deadLetterCopies[p] = true
				}
			}
		}
		n.apply(c, w.cursor.Judged)
	})
	return slices.DeleteFunc(made, func(p domain.Position) bool { return p > w.cursor.Judged }), err
}

// eachChange visits each event that changes one of the messages, once for each message that it names. nodes must be sorted.
func (w *effectWalk) eachChange(ctx context.Context, nodes []*effectNode, deliveries bool, visit func(*stateChange, *effectNode)) error {
	byChannel := map[*channelIncarnation][]*effectNode{}
	for _, n := range nodes {
		byChannel[n.channel] = appendDoubling(byChannel[n.channel], n)
	}
	var what stateChange
	for c, nodes := range byChannel {
		for _, t := range w.tiers {
			err := t.eachStateChange(ctx, c, nodes, deliveries, func(e *record.Event) {
				eachReferencedNode(e, nodes, func(n *effectNode) {
					if what.position != e.Position {
						what = stateChangeOf(e)
					}
					visit(&what, n)
				})
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// eachReferencedNode visits the nodes that an event of their channel refers to. nodes must be sorted.
func eachReferencedNode(e *record.Event, nodes []*effectNode, visit func(*effectNode)) {
	between := func(first, last domain.MessageID) {
		i, _ := slices.BinarySearchFunc(nodes, first, func(n *effectNode, id domain.MessageID) int { return cmp.Compare(n.id, id) })
		for ; i < len(nodes) && nodes[i].id <= last; i++ {
			visit(nodes[i])
		}
	}
	for _, id := range e.MessageIDs {
		between(id, id)
	}
	for _, r := range e.MessageRanges {
		between(r.First, r.Last)
	}
}

// addCopies reads the copies and corrections created at the given log positions, and links each to its parent message
// in the graph.
func (w *effectWalk) addCopies(ctx context.Context, positions []domain.Position) error {
	var found []arrival
	err := w.eachArrivalAt(ctx, positions, false, func(e *record.Event) {
		eachArrival(e, func(m arrival, _ string) {
			if w.nodes[m.parent] == nil {
				return
			}
			if w.truncated = w.truncated || len(found) == w.capacityLeft(); !w.truncated {
				found = appendDoubling(found, m)
			}
		})
	})
	for i := 0; err == nil && i < len(found); i++ {
		err = w.addChild(ctx, w.nodes[found[i].parent], &found[i])
	}
	return err
}

// addEffects adds to the graph every message that lists one of the given messages as its cause.
func (w *effectWalk) addEffects(ctx context.Context, generation []*effectNode) error {
	claims, err := w.readCausalPairs(ctx, generation)
	if err == nil {
		claims, err = w.addCausalEdges(ctx, claims, w.targetArrivals)
	}
	if err != nil {
		return err
	}
	positions := make([]domain.Position, len(claims))
	for i, c := range claims {
		positions[i] = domain.Position(c.effect)
	}
	found := make([]arrival, 0, len(claims))
	err = w.eachArrivalAt(ctx, positions, false, func(e *record.Event) { found = appendUnlessCorrection(found, e) })
	if err == nil {
		_, err = w.addCausalEdges(ctx, claims, found)
	}
	return err
}

// addCausalEdges adds an edge to the graph for each claim (a pair of a cause and the message it caused) whose caused
// message is in effects, and returns the remaining claims. Both slices must be sorted by the caused message's ID.
func (w *effectWalk) addCausalEdges(ctx context.Context, claims []causalPair, effects []arrival) (others []causalPair, err error) {
	others = claims[:0]
	for _, c := range claims {
		for len(effects) > 0 && effects[0].id < c.effect {
			effects = effects[1:]
		}
		if len(effects) == 0 || effects[0].id != c.effect {
			others = append(others, c)
		} else if err := w.addChild(ctx, w.nodes[c.cause], &effects[0]); err != nil {
			return nil, err
		}
	}
	return others, nil
}

// readCausalPairs returns the cause-effect pairs to evaluate for a generation of messages, sorted by effect.
func (w *effectWalk) readCausalPairs(ctx context.Context, generation []*effectNode) (claims []causalPair, err error) {
	ids := make([]domain.MessageID, len(generation))
	for i, n := range generation {
		ids[i] = n.id
	}
	for _, t := range w.tiers {
		more, err := t.causalPairs(ctx, ids, w.capacityLeft()+1)
		if err != nil {
			return nil, err
		}
		claims = append(more, claims...)
	}
	if w.truncated = len(claims) > w.capacityLeft(); w.truncated && len(w.edges) == 0 && len(generation) > 1 {
		return nil, nil // the batch is too large, and will be retried with fewer messages
	}
	slices.SortFunc(claims, func(a, b causalPair) int { return cmp.Compare(a.effect, b.effect) })
	for n := len(claims); n > 0 && domain.Position(claims[n-1].effect) > w.cursor.Judged; n-- {
		w.nodes[claims[n-1].cause].activeAfterCutoff = true
		claims = claims[:n-1]
	}
	return claims, nil
}

// addChild adds a child to its parent.
func (w *effectWalk) addChild(ctx context.Context, parent *effectNode, m *arrival) error {
	isReturned := parent.returned && w.deadLetterCopies[m.position]
	if parent.onlyForReturn && !isReturned {
		return nil
	}
	isMoved := isReturned && parent.moved // it stands in for its parent, so it is on the way wherever it is
	c, err := w.tierAt(m.position).channelOf(ctx, m)
	var child *effectNode
	switch {
	case err != nil:
		return err
	case c.name == w.Target:
		w.targetEdges = appendDoubling(w.targetEdges, targetEdge{effectNodeOf(m, c), parent, m.atMicros, m.parent == 0})
		child = &w.targetEdges[len(w.targetEdges)-1].effectNode
	case isMoved || w.Via == nil || slices.Contains(w.Via, c.name) || m.parent != 0 && (c.name == w.Source || parent.isUpstream):
		if child = w.nodes[m.id]; child == nil {
			child = new(effectNodeOf(m, c))
			w.add(child)
		}
		w.edges = append(w.edges, effectEdge{parent, child, m.parent == 0})
	case parent.wasForwarded() && w.deadLetterCopies[m.position]:
		child = new(effectNodeOf(m, c))
		child.onlyForReturn = true
		w.add(child)
		w.edges = append(w.edges, effectEdge{parent, child, false})
	}
	if child != nil && m.parent != 0 {
		child.isChecked = c.name == w.Source && m.position <= w.cursor.To && w.inPeriod(time.UnixMicro(m.atMicros))
		w.linkCopy(parent, child, m)
	}
	return nil
}

// propagateResults propagates each message's results up to its ancestors: the target messages it caused, or the reasons why it
// caused none. It works in descending ID order, so a child, whose ID is higher than its parents', is complete before
// they inherit from it.
func (w *effectWalk) propagateResults() {
	for _, e := range w.edges {
		w.noteRun(e.child)
		if e.child.returned && e.child.cameFromDeadLetter { // the failed message is judged by what happened after the return
			e.parent.recoveredByUser = true
		}
	}
	for i := range w.targetEdges {
		w.noteRun(&w.targetEdges[i].effectNode)
	}
	hidden := map[*channelIncarnation]bool{}
	for _, n := range w.nodes {
		h, known := hidden[n.channel]
		if !known {
			h = w.MayRead != nil && !w.MayRead(n.channel.name)
			hidden[n.channel] = h
		}
		n.supersededByRecall = w.isSuperseded(n)
		n.recordOwnExemption(h)
	}
	for i := range w.targetEdges {
		e := &w.targetEdges[i]
		result := e.parent
		if e.parent.supersededByRecall {
			result = &e.effectNode
		}
		switch {
		case w.isSuperseded(&e.effectNode):
		case e.withdrawn && !e.delivered:
			result.effectWithdrawnUndelivered = true
		default:
			result.addEffect(targetEffect{e.id, e.atMicros, e.withdrawn})
		}
		if e.parent.supersededByRecall {
			w.mergeIntoSuperseded(e.parent, result, e.isCausal)
		}
	}
	slices.SortFunc(w.edges, func(a, b effectEdge) int { return cmp.Compare(b.parent.id, a.parent.id) })
	for _, e := range w.edges {
		if e.parent.supersededByRecall {
			w.mergeIntoSuperseded(e.parent, e.child, e.isCausal)
		} else {
			e.parent.mergeChildResults(e.child)
		}
	}
}
