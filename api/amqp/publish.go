package amqp

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/eventstore/domain"
)

const (
	maxBodyBytes  = 16<<20 - 64<<10 // maximum body size, leaving room for headers in a request of 16 MiB
	maxBatchBytes = maxBodyBytes    // maximum bytes per publish request

	maxBatchMessages = 10_000 // maximum messages per publish request
)

// incomingMessage is a message on its way from a client.
type incomingMessage struct {
	channel              *channel
	confirmTag           uint64 // publisher confirm tag; 0 without confirms
	exchange, routingKey string
	mandatory            bool
	message              commands.Message
	rawProperties        []byte        // encoded properties, as received
	ccKeys               []string      // additional routing keys from CC and BCC
	delay                time.Duration // x-delay, which only a delayed exchange heeds
	bodySize             int           // body size in bytes
	hasContentHeader     bool          // the content header has arrived

	done      bool // the message was stored or rejected
	unrouted  bool
	queueFull bool // rejected by a full queue
	err       error
}

// requestBytes returns what the message counts towards the size of a request.
func (p *incomingMessage) requestBytes() int {
	return p.bodySize + len(p.message.Headers) + len(p.routingKey)
}

// propertiesCache caches the decoded properties, in case the next message has the same.
type propertiesCache struct {
	rawProperties []byte
	message       commands.Message
	ccKeys        []string
	delay         time.Duration
}

func (ch *channel) beginPublish(m *codec.BasicPublish) error {
	if m.Immediate {
		return newFault(notImplemented, "immediate=true")
	}
	ch.partialMessage = &incomingMessage{channel: ch, exchange: m.Exchange, routingKey: m.RoutingKey, mandatory: m.Mandatory}
	return nil
}

// receiveContentFrame takes a frame of the content of a message.
func (ch *channel) receiveContentFrame(frame codec.Frame) error {
	p := ch.partialMessage
	switch {
	case frame.Type == codec.FrameHeader && !p.hasContentHeader:
		size, list, err := codec.ReadHeader(frame.Payload)
		if err != nil {
			return newFault(syntaxError, "%v", err)
		}
		if size > maxBodyBytes {
			ch.partialMessage = nil
			return newFault(preconditionFailed, "message size %d is larger than configured max size %d", size, maxBodyBytes)
		}
		p.hasContentHeader = true
		p.bodySize = int(size)
		if err := ch.readProperties(p, list); err != nil {
			ch.partialMessage = nil
			return err
		}
		if err := ch.reserveMemory(p); err != nil || ch.partialMessage == nil { // an earlier message may have closed the channel meanwhile
			ch.releaseMemory()
			return err
		}
	case frame.Type == codec.FrameBody && p.hasContentHeader && len(p.message.Payload)+len(frame.Payload) <= p.bodySize:
		if p.message.Payload == nil {
			p.message.Payload = make([]byte, 0, p.bodySize)
		}
		p.message.Payload = append(p.message.Payload, frame.Payload...)
	default:
		return newFault(unexpectedFrame, "a frame of type %d came at the wrong place of a message", frame.Type)
	}
	if len(p.message.Payload) < p.bodySize {
		ch.bodyIdleTicks.Store(bodyInProgress)
		return nil
	}
	ch.bodyIdleTicks.Store(noBodyPending)
	ch.partialMessage = nil
	if ch.confirmMode {
		ch.publishSeq++
		p.confirmTag = ch.publishSeq
	}
	if ch.tx != nil {
		if n := len(ch.tx.publishes); n == 0 || ch.tx.publishes[n-1].exchange != p.exchange {
			ch.connection.uncacheExchange(p.exchange) // a missing exchange closes the channel now, not at tx.commit
		}
		err := ch.connection.retryWhileUnavailable(func(ctx context.Context) error {
			_, err := ch.connection.targetChannelName(ctx, publishTarget{p.exchange, p.routingKey})
			return err
		})
		if err != nil {
			return err
		}
		ch.tx.publishes = append(ch.tx.publishes, p)
	} else {
		ch.connection.pendingPublishes.messages = append(ch.connection.pendingPublishes.messages, p)
		ch.connection.pendingPublishes.bytes += ch.chargedBytes
		ch.chargedBytes = 0
	}
	return nil
}

// readProperties reads the properties of a message.
func (ch *channel) readProperties(p *incomingMessage, list []byte) error {
	if !bytes.Equal(list, ch.lastProperties.rawProperties) || ch.lastProperties.rawProperties == nil {
		properties, err := codec.ReadProperties(list)
		if err != nil {
			return newFault(syntaxError, "%v", err)
		}
		user := ch.connection.identity.User
		if properties.UserID != "" && user != "" && properties.UserID != user {
			return newFault(preconditionFailed, "user_id property set to '%s' but authenticated user was '%s'", properties.UserID, user)
		}
		if properties.ReplyTo == directReplyQueue {
			if ch.replyQueue == "" {
				return newFault(preconditionFailed, "fast reply consumer does not exist")
			}
			properties.ReplyTo = ch.replyQueue
		}
		copies := extractCCKeys(&properties)
		message, err := messageFromProperties(&properties, copies, ch.connection.server.LogID)
		if err != nil {
			return err
		}
		ch.lastProperties = propertiesCache{bytes.Clone(list), message, copies, xDelayOf(properties.Headers)}
	}
	p.message = ch.lastProperties.message
	p.rawProperties = ch.lastProperties.rawProperties
	p.ccKeys = ch.lastProperties.ccKeys
	p.message.RoutingKey = p.routingKey
	p.delay = ch.lastProperties.delay
	if len(list)+len(p.message.Headers) > maxCachedPropertyBytes {
		ch.lastProperties = propertiesCache{}
	}
	return nil
}

// publishTarget is where messages go: an exchange, or a queue if they go to the default exchange.
type publishTarget struct{ exchange, queue string }

// storeMessages stores messages published to one exchange or queue, and marks each with its outcome.
func (c *connection) storeMessages(t publishTarget, group []*incomingMessage) {
	for len(group) > 0 {
		n, size := 0, 0
		for n < len(group) && n < maxBatchMessages && (n == 0 || size+group[n].requestBytes() <= maxBatchBytes) {
			size += group[n].requestBytes()
			n++
		}
		part := group[:n]
		err := c.retryWhileUnavailable(func(ctx context.Context) error { return c.tryStoreMessages(ctx, t, part) })
		for _, p := range part {
			if err != nil && !p.done {
				p.err = err
			}
		}
		group = group[n:]
	}
}

// publishRequestOf returns the request that publishes messages to a target, if the client may do so.
func (c *connection) publishRequestOf(ctx context.Context, t publishTarget, group []*incomingMessage) (commands.PublishRequest, error) {
	channel, err := c.targetChannelName(ctx, t)
	if err == nil {
		err = c.authorizePublish(t, channel)
	}
	delayed := false
	if err == nil && t.exchange != "" && slices.ContainsFunc(group, func(p *incomingMessage) bool { return p.delay > 0 }) {
		var found commands.Declared
		found, err = c.findExchange(ctx, t.exchange)
		delayed = parseAttributes(found.AMQP).Arguments["x-delayed-type"] != nil
	}
	request := commands.PublishRequest{Channel: channel, Actor: c.actor, Messages: make([]commands.Message, len(group)), MaxPayload: maxBodyBytes, AMQP: true}
	if slices.ContainsFunc(group, func(p *incomingMessage) bool { return p.message.CausedBy != nil }) {
		request.AllowCause = c.causeAuthorizer()
	}
	for i, p := range group {
		m := &request.Messages[i]
		*m = p.message
		if delayed {
			m.Delay = p.delay
			if m.TTL > 0 {
				m.TTL += p.delay
			}
		}
	}
	return request, err
}

// tryStoreMessages tries to store the messages that have no outcome. If some of them have to wait, it returns a temporary error.
func (c *connection) tryStoreMessages(ctx context.Context, t publishTarget, group []*incomingMessage) error {
	left := slices.DeleteFunc(slices.Clone(group), func(p *incomingMessage) bool { return p.done })
	request, err := c.publishRequestOf(ctx, t, left)
	if err != nil {
		return err
	}
	request.Partial = true
	result, err := c.server.Commands.Publish(ctx, request)
	if hasCode(err, domain.ChannelNotFound) {
		return c.handleMissingTarget(ctx, t, left)
	}
	if err != nil {
		return c.handleUnknownOutcome(err, left)
	}
	var wait error
	for i, p := range left {
		outcome := &result.Messages[i]
		switch {
		case outcome.Err == nil:
			p.done = true
			p.unrouted = t.exchange != "" && len(outcome.RoutedTo) == 0
		case outcome.Err.Code == domain.QueueFull:
			p.done = true
			p.queueFull = true
		case isTemporary(outcome.Err):
			if err := c.handleUnknownOutcome(outcome.Err, left[i:i+1]); err != nil {
				wait = err
			}
		default:
			p.done = true
			p.err = outcome.Err
		}
	}
	return wait
}

// handleUnknownOutcome handles messages whose outcome is unknown because the database did not respond. In confirm mode the
// client is told and decides. Otherwise the publish is retried, since a duplicate is better than a loss.
func (c *connection) handleUnknownOutcome(err error, left []*incomingMessage) error {
	if e, ok := errors.AsType[*domain.Error](err); !ok || !e.Uncertain {
		return err
	}
	open := false
	for _, p := range left {
		if p.confirmTag != 0 {
			p.done = true
			p.queueFull = true
		}
		open = open || !p.done
	}
	if !open {
		return nil
	}
	return err
}

// handleMissingTarget handles messages whose target does not exist. A queue that is missing is no error: the messages go nowhere.
func (c *connection) handleMissingTarget(ctx context.Context, t publishTarget, left []*incomingMessage) error {
	if t.exchange != "" {
		c.uncacheExchange(t.exchange) // the exchange may have been redeclared under another channel name
		if _, err := c.targetChannelName(ctx, t); err != nil {
			return err
		}
		return domain.NewError(domain.Busy, "The exchange %s was declared again a moment ago.", t.exchange)
	}
	if c.uncacheTarget(publishTarget{queue: t.queue}) {
		return domain.NewError(domain.Busy, "The queue %s may have been declared again as another channel.", t.queue)
	}
	for _, p := range left {
		p.done = true
		p.unrouted = true
	}
	return nil
}

// sendConfirmsAndReturns returns unroutable messages and sends publisher confirms. One cumulative ack covers a channel's messages in
// the batch and all earlier ones. It must not cover a rejected message, which some clients would then consider stored.
func (c *connection) sendConfirmsAndReturns(batch []*incomingMessage) {
	c.server.defaultExchanges.addBatch(c.vhost, batch)
	last := map[*channel]*incomingMessage{} // last message to confirm on each channel
	count := map[*channel]int{}
	failed := map[*channel]bool{} // channels with a rejected message, which a cumulative ack would wrongly confirm
	confirm := func(b []byte, ch *channel) []byte {
		if count[ch] == 0 {
			return b
		}
		b = appendMethod(b, ch.id, &codec.BasicAck{DeliveryTag: last[ch].confirmTag, Multiple: count[ch] > 1})
		count[ch] = 0
		return b
	}
	c.out.send(maxUnsentReplyBytes, func(b []byte) []byte {
		for _, p := range batch {
			if p.unrouted && p.mandatory {
				b = appendMethod(b, p.channel.id, &codec.BasicReturn{ReplyCode: noRoute, ReplyText: replyCodeNames[noRoute], Exchange: p.exchange, RoutingKey: p.routingKey})
				b = codec.AppendContent(b, p.channel.id, p.rawProperties, p.message.Payload, c.frameMax)
			}
			failed[p.channel] = failed[p.channel] || p.err != nil
			switch {
			case p.confirmTag == 0 || failed[p.channel]:
			case p.queueFull:
				b = appendMethod(confirm(b, p.channel), p.channel.id, &codec.BasicNack{DeliveryTag: p.confirmTag})
			default:
				last[p.channel] = p
				count[p.channel]++
			}
		}
		for ch := range last {
			b = confirm(b, ch)
		}
		return b
	})
}

func (c *connection) closeOnPublishError(p *incomingMessage) {
	c.recordDenial(&codec.BasicPublish{}, p.err)
	f, known := faultOf(p.err)
	if !known && !errors.Is(p.err, context.Canceled) {
		c.server.Logger.Error("an AMQP publish failed", "client", c.name, "error", p.err)
	}
	if f = f.withMethod(&codec.BasicPublish{}); f.endsConnection() {
		c.sendClose(f)
	} else {
		p.channel.closeWithFault(f)
	}
}
