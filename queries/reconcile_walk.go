package queries

import (
	"cmp"
	"context"
	"slices"

	"leat/eventstore"
)

// Limits on one traversal of message descendants during a reconciliation.
const (
	walkBatch = 1 << 15 // source messages per walk
	walkDepth = 1000    // maximum number of generations
)

// walkSize limits the messages and edges in one walk. Tests lower it.
var walkSize = 100_000

// effectWalk traverses the descendants of a batch of messages (their copies, their corrections and the messages they
// caused), one generation at a time. It stops at messages in the target channel.
type effectWalk struct {
	*reconciler
	sources []effectNode                         // the batch's source messages, in order
	nodes   map[eventstore.MessageID]*effectNode // all visited messages, except those in the target channel
	edges   []effectEdge
	next    []*effectNode // the messages to visit at the next depth
	full    bool          // the traversal hit its size limit and omitted descendants
}

type effectEdge struct{ parent, child *effectNode }

func (w *effectWalk) run(ctx context.Context, batch []arrival) error {
	w.nodes = make(map[eventstore.MessageID]*effectNode, len(batch))
	w.sources, w.next = make([]effectNode, len(batch)), make([]*effectNode, 0, len(batch))
	for i := range batch {
		c, err := w.tierAt(batch[i].position).channelOf(ctx, &batch[i])
		if err != nil {
			return err
		}
		w.sources[i] = effectNodeOf(&batch[i], c)
		w.add(&w.sources[i])
	}
	for depth := 0; len(w.next) > 0; depth++ {
		generation := w.next
		w.next = nil
		if depth < walkDepth && !w.full {
			if err := w.expand(ctx, generation); err != nil {
				return err
			}
		}
		if depth == walkDepth || w.full {
			for _, n := range generation {
				n.cut = true
			}
		}
	}
	w.sumUp()
	return nil
}

func (w *effectWalk) add(n *effectNode) { w.nodes[n.id], w.next = n, append(w.next, n) }

// room is how many more messages or edges the walk may hold.
func (w *effectWalk) room() int { return max(0, walkSize-len(w.edges)) }

// expand processes one level of the traversal: it loads the messages' states, and adds their copies, their corrections
// and the messages they caused.
func (w *effectWalk) expand(ctx context.Context, generation []*effectNode) error {
	slices.SortFunc(generation, func(a, b *effectNode) int { return cmp.Compare(a.id, b.id) })
	made, err := w.readChanges(ctx, generation)
	if err == nil {
		err = w.addCopies(ctx, made)
	}
	if err != nil || w.full {
		return err
	}
	return w.addEffects(ctx, generation)
}

// readChanges reads the messages' events and updates their states. It returns the positions of the events that copied
// or corrected them.
func (w *effectWalk) readChanges(ctx context.Context, generation []*effectNode) (made []eventstore.Position, err error) {
	byChannel := map[*channelLife][]*effectNode{}
	for _, n := range generation {
		byChannel[n.channel] = push(byChannel[n.channel], n)
	}
	for c, nodes := range byChannel {
		for _, t := range w.tiers {
			err := t.changes(ctx, c, nodes, func(e *Event) {
				var what change
				eachNamed(e, nodes, func(n *effectNode) {
					if what.position == 0 {
						what = changeOf(e)
						if w.full = w.full || len(made) > 2*walkSize; !w.full { // twice the limit, because an event may be visited twice
							made = append(made, what.made...)
						}
					}
					n.apply(&what, w.cursor.Judged)
				})
			})
			if err != nil {
				return nil, err
			}
		}
	}
	return slices.DeleteFunc(made, func(p eventstore.Position) bool { return p > w.cursor.Judged }), nil
}

// eachNamed visits the nodes that an event of their channel refers to. nodes must be sorted.
func eachNamed(e *Event, nodes []*effectNode, visit func(*effectNode)) {
	between := func(first, last eventstore.MessageID) {
		i, _ := slices.BinarySearchFunc(nodes, first, func(n *effectNode, id eventstore.MessageID) int { return cmp.Compare(n.id, id) })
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
func (w *effectWalk) addCopies(ctx context.Context, positions []eventstore.Position) error {
	var found []arrival
	err := w.eachArrivalAt(ctx, positions, false, func(e *Event) {
		eachArrival(e, func(m arrival, _ eventstore.Position, _ string) {
			if w.nodes[m.parent] == nil {
				return
			}
			if w.full = w.full || len(found) == w.room(); !w.full {
				found = push(found, m)
			}
		})
	})
	for i := 0; err == nil && i < len(found); i++ {
		err = w.link(ctx, w.nodes[found[i].parent], &found[i])
	}
	return err
}

// addEffects adds to the graph every message that lists one of the given messages as its cause.
func (w *effectWalk) addEffects(ctx context.Context, generation []*effectNode) error {
	claims, err := w.readClaims(ctx, generation)
	if err == nil {
		claims, err = w.linkClaims(ctx, claims, w.nearby)
	}
	if err != nil {
		return err
	}
	positions := make([]eventstore.Position, len(claims))
	for i, c := range claims {
		positions[i] = eventstore.Position(c.effect)
	}
	found := make([]arrival, 0, len(claims))
	err = w.eachArrivalAt(ctx, positions, false, func(e *Event) { found = appendEffect(found, e) })
	if err == nil {
		_, err = w.linkClaims(ctx, claims, found)
	}
	return err
}

// linkClaims adds an edge to the graph for each claim (a pair of a cause and the message it caused) whose caused
// message is in effects, and returns the remaining claims. Both slices must be sorted by the caused message's ID.
func (w *effectWalk) linkClaims(ctx context.Context, claims []claim, effects []arrival) (others []claim, err error) {
	others = claims[:0]
	for _, c := range claims {
		for len(effects) > 0 && effects[0].id < c.effect {
			effects = effects[1:]
		}
		if len(effects) == 0 || effects[0].id != c.effect {
			others = append(others, c)
		} else if err := w.link(ctx, w.nodes[c.cause], &effects[0]); err != nil {
			return nil, err
		}
	}
	return others, nil
}

// readClaims returns the cause-effect pairs to evaluate for a generation of messages, sorted by effect.
func (w *effectWalk) readClaims(ctx context.Context, generation []*effectNode) (claims []claim, err error) {
	ids := make([]eventstore.MessageID, len(generation))
	for i, n := range generation {
		ids[i] = n.id
	}
	for _, t := range w.tiers {
		more, err := t.causes(ctx, ids, w.room()+1)
		if err != nil {
			return nil, err
		}
		claims = append(more, claims...)
	}
	if w.full = len(claims) > w.room(); w.full && len(w.edges) == 0 && len(generation) > 1 {
		return nil, nil // the batch is too large, and will be retried with fewer messages
	}
	slices.SortFunc(claims, func(a, b claim) int { return cmp.Compare(a.effect, b.effect) })
	for n := len(claims); n > 0 && eventstore.Position(claims[n-1].effect) > w.cursor.Judged; n-- {
		w.nodes[claims[n-1].cause].unsettled, claims = true, claims[:n-1]
	}
	return claims, nil
}

// link adds a child to its parent.
func (w *effectWalk) link(ctx context.Context, parent *effectNode, m *arrival) error {
	c, err := w.tierAt(m.position).channelOf(ctx, m)
	switch {
	case err != nil:
		return err
	case c.name == w.Target:
		parent.addEffect(effectOf{m.id, m.at})
	case w.Via == nil || slices.Contains(w.Via, c.name) || c.name == w.Source && m.parent != 0:
		child := w.nodes[m.id]
		if child == nil {
			child = new(effectNodeOf(m, c))
			w.add(child)
		}
		w.edges = append(w.edges, effectEdge{parent, child})
	}
	return nil
}

// sumUp propagates each message's results up to its ancestors: the target messages it caused, or the reasons why it
// caused none. It works in descending ID order, so a child, whose ID is higher than its parents', is complete before
// they inherit from it.
func (w *effectWalk) sumUp() {
	hidden := map[*channelLife]bool{}
	for _, n := range w.nodes {
		h, known := hidden[n.channel]
		if !known {
			h = w.MayRead != nil && !w.MayRead(n.channel.name)
			hidden[n.channel] = h
		}
		n.finish(h)
	}
	slices.SortFunc(w.edges, func(a, b effectEdge) int { return cmp.Compare(b.parent.id, a.parent.id) })
	for _, e := range w.edges {
		e.parent.inherit(e.child)
	}
}
