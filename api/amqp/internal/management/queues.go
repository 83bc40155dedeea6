package management

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"time"

	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/eventstore/spec"
	"leat/queries"
)

// queueStats holds the statistics of one or more queues.
type queueStats struct {
	ready, unacked, consumers   int64
	published, delivered, acked countAndRate
}

// countAndRate is a count of messages, and its recent rate per second.
type countAndRate struct {
	total int64
	rate  float64
}

func (f countAndRate) plus(g countAndRate) countAndRate {
	return countAndRate{f.total + g.total, f.rate + g.rate}
}

func (n *queueStats) add(m queueStats) {
	*n = queueStats{n.ready + m.ready, n.unacked + m.unacked, n.consumers + m.consumers, n.published.plus(m.published), n.delivered.plus(m.delivered), n.acked.plus(m.acked)}
}

func (n *queueStats) addDepthFields(o object) object {
	o["messages"] = n.ready + n.unacked
	o["messages_ready"] = n.ready
	o["messages_unacknowledged"] = n.unacked
	return o
}

func (n *queueStats) messageStats() object {
	o := object{}
	for name, f := range map[string]countAndRate{"publish": n.published, "deliver_get": n.delivered, "ack": n.acked} {
		o[name] = f.total
		o[name+"_details"] = object{"rate": f.rate}
	}
	return o
}

type queue struct {
	rabbitmq.Resource
	stats      queueStats
	channel    string
	Exclusive  bool           `json:"exclusive"`
	Policy     string         `json:"policy,omitempty"`
	Definition map[string]any `json:"effective_policy_definition"`
	Limit      any            `json:"delivery_limit,omitempty"`
}

// deliveryLimit returns a queue's effective redelivery limit, however it was set. Only quorum queues report the absence
// of a limit.
func deliveryLimit(ch *queries.ChannelStatus, queueType string) any {
	switch {
	case ch.Kind == spec.Queue && ch.MaxDeliveries > 0:
		return ch.MaxDeliveries - 1
	case queueType == "quorum":
		return "unlimited"
	}
	return nil
}

func (c *call) queues() (any, error) {
	ctx := c.r.Context()
	if c.nameInPath == "" {
		ctx = priority.With(ctx, priority.Listing)
	}
	list, err := c.readQueues(ctx, c.nameInPath)
	if err != nil {
		return nil, err
	}
	var items []object
	for _, q := range list {
		item := q.stats.addDepthFields(object{"node": c.Node, "state": "running", "consumers": q.stats.consumers, "message_stats": q.stats.messageStats()})
		if c.nameInPath != "" {
			item["consumer_details"] = c.consumersOf(q.channel)
		}
		items = append(items, mergeStructFields(q, item))
	}
	return c.listResponse(items, "name")
}

// readQueues returns the queues and streams that the user sees, or only the one with this name.
func (c *call) readQueues(ctx context.Context, name string) (list []queue, err error) {
	channels, only, err := c.readChannels(ctx, name)
	if err != nil {
		return nil, err
	}
	totals, err := c.Queries.Totals(ctx, only)
	if err != nil {
		return nil, err
	}
	rates, err := c.readRates(ctx, only)
	for i := range channels {
		ch := &channels[i]
		var a struct {
			spec.AMQPSpec
			Exclusive bool
		}
		_ = json.Unmarshal(ch.AMQP, &a) // ch.AMQP is empty unless an AMQP client declared the channel
		vhost := cmp.Or(a.VHost, c.Access.Home(ch.Name))
		if ch.Kind == spec.Exchange || !c.Access.Sees(c.identity, vhost, ch.Name) || name == "" && !c.matchesVHost(vhost) {
			continue
		}
		s := spec.ChannelSpec{Kind: ch.Kind, AMQP: &a.AMQPSpec}
		q := queue{Resource: rabbitmq.ResourceOf(cmp.Or(c.vhost, vhost), ch.Name, s), stats: rates[ch.Name], Exclusive: a.Exclusive}
		rules := c.Access.VHost(a.VHost)
		declared := rabbitmq.DeclarationOf(vhost, ch.Name, s)
		governed := rules.Translate(declared)
		q.channel = ch.Name
		q.Policy = governed.Policy
		q.Definition = map[string]any{}
		q.Limit = deliveryLimit(ch, q.Type)
		maps.Copy(q.Definition, rules.Definition(declared))
		q.stats.add(queueStats{ready: ch.Ready + int64(ch.Stream.End-ch.Stream.First), unacked: ch.InFlight, consumers: *cmp.Or(ch.Consumers, new(int64))})
		t := totals[ch.ID]
		q.stats.published.total = t.Published
		q.stats.delivered.total = t.Delivered
		q.stats.acked.total = t.Acked
		list = append(list, q)
	}
	return list, err
}

func (c *call) readChannels(ctx context.Context, name string) (channels []queries.ChannelStatus, only string, err error) {
	if name == "" {
		page, err := c.Queries.Channels(ctx, queries.ChannelsFilter{})
		return page.Channels, "", err
	}
	found, err := c.Commands.Resolve(ctx, rabbitmq.Address{VHost: c.vhost, Name: name})
	if errors.Is(err, &domain.Error{Code: domain.ChannelNotFound}) {
		err = notFoundError(name) // the same error as for a queue hidden from the user
	}
	if err != nil {
		return nil, "", err
	}
	status, err := c.Queries.Channel(ctx, found.Name)
	return []queries.ChannelStatus{status}, found.Name, err
}

// readRates returns message rates, averaged over the previous and the current minute.
func (c *call) readRates(ctx context.Context, channel string) (map[string]queueStats, error) {
	now := time.Now()
	list, span, err := c.Queries.Statistics(ctx, queries.StatisticsFilter{Channel: channel, From: now.Add(-time.Minute), To: now})
	rates := map[string]queueStats{}
	seconds := now.Sub(span.From).Seconds()
	rate := func(n int64) countAndRate { return countAndRate{rate: float64(n) / seconds} }
	for _, s := range list {
		rates[s.Channel] = queueStats{published: rate(s.Published + s.Copied), delivered: rate(s.Delivered), acked: rate(s.Acked)}
	}
	return rates, err
}
