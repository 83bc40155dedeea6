package amqp

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"leat/commands"
	"leat/eventstore/domain"
)

// extendLeases extends the leases of unsettled messages and keeps exclusive queues alive. It also expires the cached exchanges,
// which a client of another broker may have redeclared as internal.
func (c *connection) extendLeases() {
	c.mu.Lock()
	maps.DeleteFunc(c.channelNameByTarget, func(t publishTarget, _ string) bool { return t.exchange != "" })
	channels := slices.Collect(maps.Values(c.channels))
	queues := maps.Clone(c.exclusiveQueues)
	c.mu.Unlock()
	for name, queue := range queues {
		if err := c.keepExclusiveAlive(name, queue); err != nil && !isTemporary(err) && !hasCode(err, domain.ChannelNotFound) {
			c.server.Logger.Warn("note that an AMQP client uses its queue", "queue", name, "error", err)
		}
	}
	for _, ch := range channels {
		for _, s := range ch.deliverySources() {
			var err error
			if s.handle != nil {
				err = s.handle.extendLeases(c.workCtx)
			} else if list := ch.unsettledBasicGets(s); len(list) > 0 {
				_, err = c.holdLeases(c.workCtx, s.settleRequestOf(list))
			}
			if isTemporary(err) { // try again at the next tick, because sweepers wait only briefly after an outage
				c.leasesExtendedAt.Store(time.Now().Add(-leaseExtendInterval).UnixNano())
			} else if err != nil && c.workCtx.Err() == nil {
				c.server.Logger.Warn("extend the leases of an AMQP client: its deliveries may come again", "queue", s.queueChannelName, "error", err)
			}
		}
	}
}

// unsettledBasicGets returns the basic.get deliveries that are unsettled, or settled only in an open transaction.
func (ch *channel) unsettledBasicGets(from *deliverySource) (list []settlement) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for _, d := range ch.unacked {
		if d.source == from && len(list) < maxReceiptsPerRequest {
			list = append(list, settlement{unackedDelivery: d})
		}
	}
	for _, s := range cmp.Or(ch.tx, &transaction{}).settlements {
		if s.source == from && len(list) < maxReceiptsPerRequest {
			list = append(list, s.settlement)
		}
	}
	return list
}

// holdLeases extends leases, and restarts those that have expired in an outage. It reports whether there were any to extend.
func (c *connection) holdLeases(ctx context.Context, requests ...commands.SettleRequest) (held bool, err error) {
	for _, request := range requests {
		result, err := c.server.Commands.Hold(ctx, commands.ExtendRequest{SettleRequest: request, Lease: leaseDuration})
		if err != nil {
			return false, err
		}
		held = held || result.Settled > 0
	}
	return held, nil
}

// retryWithNewLeases repeats a settlement that has failed with lease_lost, if its leases can be restarted. A settlement that
// has waited through an outage finds them expired.
func (c *connection) retryWithNewLeases(ctx context.Context, settle func() error, requests ...commands.SettleRequest) error {
	held, err := c.holdLeases(ctx, requests...)
	if err != nil {
		return err
	}
	if !held {
		return errLeaseLost
	}
	return settle()
}

// settleEvenIfExpired calls settle, which must be idempotent, and again if it needs new leases. A delivery that is lost for
// good is no error, because AMQP has no response to a settlement.
func (s *deliverySource) settleEvenIfExpired(ctx context.Context, list []settlement, settle func() error) error {
	err := settle()
	if hasCode(err, domain.LeaseLost) {
		err = s.connection.retryWithNewLeases(ctx, settle, s.settleRequestOf(list))
	}
	if hasCode(err, domain.LeaseLost) {
		return nil
	}
	return err
}

var errLeaseLost = domain.NewError(domain.LeaseLost, "The lease of a delivery has ended.")

// lostLeaseAsError returns a settlement's error, or errLeaseLost if one of its leases had ended.
func lostLeaseAsError(result commands.SettleResult, err error) error {
	if slices.ContainsFunc(result.Failed, func(f commands.FailedReceipt) bool { return f.Code == domain.LeaseLost }) {
		return errLeaseLost
	}
	return err
}
