package httpapi

import (
	"context"

	"leat/eventstore/priority"
)

// scanContext returns the request's context for a scan or a report, which waits for its turn in the connection pool.
func (c *call) scanContext() context.Context { return priority.With(c.ctx(), priority.Scan) }

// listContext is like scanContext, for a list of the current state. Lists have turns of their own.
func (c *call) listContext() context.Context { return priority.With(c.ctx(), priority.Listing) }

// admitPublish counts the request as a waiting publish until it ends, for the channel in its path if it has one. A refused
// request loses its connection, which takes most of its memory.
func (c *call) admitPublish() error {
	err := c.memoryAccount.CountPublishTo(c.nameParam())
	if err != nil {
		c.discardBody()
	}
	return err
}

// admitWithoutAcks is for a poll or a transaction that turns out to finish no work. It refuses one that could only be read
// thanks to the budget's reserve.
func (c *call) admitWithoutAcks() error {
	err := c.memoryAccount.LeaveReserve()
	if err != nil {
		c.discardBody()
	}
	return err
}
