package amqp

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
)

// wave is a part of a publish batch, grouped by target exchange or queue. Its groups can be stored concurrently.
type wave map[target][]*publishing

// targets returns where a message goes. At the default exchange, CC and BCC name more queues.
func (p *publishing) targets(list []target) []target {
	if p.exchange != "" {
		return append(list[:0], target{exchange: p.exchange})
	}
	list = append(list[:0], target{queue: p.key})
	for _, queue := range p.copies {
		if t := (target{queue: queue}); !slices.Contains(list, t) {
			list = append(list, t)
		}
	}
	return list
}

// wavesOf splits a batch into waves (parts stored one after another), so that each queue gets an AMQP channel's
// messages in order. A channel starts a new wave when it switches exchanges. The apart map lists the publish targets
// that need no new wave, because they share no queue with any other target.
func wavesOf(batch []*publishing, apart map[target]bool) []wave {
	type place struct {
		wave     int
		exchange string
	}
	var (
		waves   = []wave{{}}
		places  = map[*channel]place{}
		targets []target
	)
	for _, p := range batch {
		targets = p.targets(targets)
		for _, t := range targets {
			if apart[t] {
				waves[0][t] = append(waves[0][t], p)
				continue
			}
			at, begun := places[p.channel]
			if !begun || at.exchange != t.exchange {
				if at.exchange = t.exchange; begun {
					at.wave++
				}
				places[p.channel] = at
			}
			if at.wave == len(waves) {
				waves = append(waves, wave{})
			}
			waves[at.wave][t] = append(waves[at.wave][t], p)
		}
	}
	return waves
}

// fewWaves is the threshold for merging waves, the parts of a publish batch that are written one after another. With
// this many or fewer, writing them separately is cheaper than querying the bindings to see which can be merged.
const fewWaves = 2

// plan splits a batch of publishes into groups (waves) that are stored one after another, so that messages for the same
// queue stay in order. If the bindings cannot be read, it assumes that any two exchanges may route to the same queue.
func (c *connection) plan(batch []*publishing) []wave {
	waves := wavesOf(batch, nil)
	if len(waves) <= fewWaves {
		return waves
	}
	ctx, cancel := context.WithTimeout(c.work, drainTimeout)
	defer cancel()
	channels := map[target]string{}
	for _, w := range waves {
		for t := range w {
			channel, err := c.channelOf(ctx, t)
			if err != nil {
				return waves
			}
			channels[t] = channel
		}
	}
	converging, err := c.server.Commands.Converging(ctx, slices.Collect(maps.Values(channels)))
	if err != nil {
		return waves
	}
	apart := map[target]bool{}
	for t, channel := range channels {
		apart[t] = !slices.Contains(converging, channel)
	}
	return wavesOf(batch, apart)
}

// publish stores messages, and confirms them.
func (c *connection) publish(batch []*publishing) {
	waves := c.plan(batch)
	originals := map[*publishing]*publishing{} // maps each CC or BCC copy, which has its own outcome, to its original
	for _, w := range waves {
		for t, group := range w {
			for i, p := range group {
				if t.exchange == "" && t.queue != p.key {
					group[i] = new(*p)
					originals[group[i]] = p
				}
			}
		}
	}
	for _, w := range waves {
		var all sync.WaitGroup
		for t, group := range w {
			if len(w) == 1 {
				c.store(t, group)
			} else {
				all.Go(func() { c.store(t, group) })
			}
		}
		all.Wait()
	}
	for more, p := range originals {
		p.unrouted, p.refused, p.fault = p.unrouted && more.unrouted, p.refused || more.refused, cmp.Or(p.fault, more.fault)
	}
	c.respond(batch)
}
