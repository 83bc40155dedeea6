package batch

import (
	"slices"
	"time"

	"leat/eventstore/priority"
)

// takeLight dequeues the requests of the channels that may pass a long queue, or returns nil. It takes all requests of such a
// channel, so they keep their order. It never makes two batches in a row, so the oldest requests cannot starve.
func (c *Coalescer[J]) takeLight() (batch []*call[J]) {
	if c.Channel == nil || c.lastWasLight || len(c.queue) < 2 {
		return nil
	}
	light := priority.LightChannels(c.loads)
	if len(light) == 0 {
		return nil
	}
	isLight := func(one *call[J]) bool { return light[c.Channel(one.job)] }
	for _, one := range c.queue {
		if isLight(one) {
			batch = append(batch, one)
		}
	}
	c.queue = slices.DeleteFunc(c.queue, isLight)
	return batch
}

// sizeLimits returns the limits of the next batch of the oldest requests.
func (c *Coalescer[J]) sizeLimits() (items, weight int) {
	parts := priority.BatchDivisor(time.Since(c.lastLightStart))
	return max(1, c.MaxItems/parts), c.MaxWeight / parts
}

// loads yields the channel and the load of each queued request. A heavy request counts for as many items as would fill the same
// part of a batch.
func (c *Coalescer[J]) loads(yield func(channel, load int) bool) {
	weightPerItem := c.MaxWeight / c.MaxItems
	for _, one := range c.queue {
		items, weight := one.job.Size()
		if !yield(c.Channel(one.job), max(items, weight/weightPerItem)) {
			return
		}
	}
}
