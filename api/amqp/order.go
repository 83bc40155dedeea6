package amqp

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
)

// publishStage is a part of a publish batch, grouped by target exchange or queue. Its groups can be stored concurrently.
type publishStage map[publishTarget][]*incomingMessage

// targets returns where a message goes. At the default exchange, CC and BCC name more queues.
func (p *incomingMessage) targets(list []publishTarget) []publishTarget {
	if p.exchange != "" {
		return append(list[:0], publishTarget{exchange: p.exchange})
	}
	list = append(list[:0], publishTarget{queue: p.routingKey})
	for _, queue := range p.ccKeys {
		if t := (publishTarget{queue: queue}); !slices.Contains(list, t) {
			list = append(list, t)
		}
	}
	return list
}

// splitIntoStages splits a batch into sequential stages, so that each queue gets an AMQP channel's
// messages in order. A channel starts a new stage when it switches exchanges. The apart map lists the publish targets
// that need no new stage, because they share no queue with any other target.
func splitIntoStages(batch []*incomingMessage, apart map[publishTarget]bool) []publishStage {
	type place struct {
		stage    int
		exchange string
	}
	var (
		stages  = []publishStage{{}}
		places  = map[*channel]place{}
		targets []publishTarget
	)
	for _, p := range batch {
		targets = p.targets(targets)
		for _, t := range targets {
			if apart[t] {
				stages[0][t] = append(stages[0][t], p)
				continue
			}
			at, begun := places[p.channel]
			if !begun || at.exchange != t.exchange {
				at.exchange = t.exchange
				if begun {
					at.stage++
				}
				places[p.channel] = at
			}
			if at.stage == len(stages) {
				stages = append(stages, publishStage{})
			}
			stages[at.stage][t] = append(stages[at.stage][t], p)
		}
	}
	return stages
}

// stageMergeThreshold is the threshold for merging stages, the parts of a publish batch that are written one after another. With
// this many or fewer, writing them separately is cheaper than querying the bindings to see which can be merged.
const stageMergeThreshold = 2

// planPublishStages splits a batch of publishes into stages that are stored one after another, so that messages for the same
// queue stay in order. If the bindings cannot be read, it assumes that any two exchanges may route to the same queue.
func (c *connection) planPublishStages(batch []*incomingMessage) []publishStage {
	stages := splitIntoStages(batch, nil)
	if len(stages) <= stageMergeThreshold {
		return stages
	}
	ctx, cancel := context.WithTimeout(c.workCtx, drainTimeout)
	defer cancel()
	channels := map[publishTarget]string{}
	for _, w := range stages {
		for t := range w {
			channel, err := c.targetChannelName(ctx, t)
			if err != nil {
				return stages
			}
			channels[t] = channel
		}
	}
	converging, err := c.server.Commands.Converging(ctx, slices.Collect(maps.Values(channels)))
	if err != nil {
		return stages
	}
	apart := map[publishTarget]bool{}
	for t, channel := range channels {
		apart[t] = !slices.Contains(converging, channel)
	}
	return splitIntoStages(batch, apart)
}

// publish stores messages, and confirms them.
func (c *connection) publish(batch []*incomingMessage) {
	stages := c.planPublishStages(batch)
	originals := map[*incomingMessage]*incomingMessage{} // maps each CC or BCC copy, which has its own outcome, to its original
	for _, w := range stages {
		for t, group := range w {
			for i, p := range group {
				if t.exchange == "" && t.queue != p.routingKey {
					group[i] = new(*p)
					originals[group[i]] = p
				}
			}
		}
	}
	for _, w := range stages {
		var all sync.WaitGroup
		for t, group := range w {
			if len(w) == 1 {
				c.storeMessages(t, group)
			} else {
				all.Go(func() { c.storeMessages(t, group) })
			}
		}
		all.Wait()
	}
	for more, p := range originals {
		p.unrouted = p.unrouted && more.unrouted
		p.queueFull = p.queueFull || more.queueFull
		p.err = cmp.Or(p.err, more.err)
	}
	c.sendConfirmsAndReturns(batch)
}
