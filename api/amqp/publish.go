package amqp

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/eventstore"
)

const (
	maxBodyBytes  = 16<<20 - 64<<10 // maximum body size, leaving room for headers in a request of 16 MiB
	maxBatchBytes = maxBodyBytes    // maximum bytes per publish request

	maxBatchMessages = 10_000 // maximum messages per publish request
)

// publishing is a message on its way from a client.
type publishing struct {
	channel       *channel
	tag           uint64 // publisher confirm tag; 0 without confirms
	exchange, key string
	mandatory     bool
	message       commands.Message
	properties    []byte        // encoded properties, as received
	copies        []string      // additional routing keys from CC and BCC
	delay         time.Duration // x-delay, which only a delayed exchange heeds
	size          int           // body size in bytes
	hasHeader     bool          // the content header has arrived

	done     bool // the message was stored or rejected
	unrouted bool
	refused  bool // rejected by a full queue
	fault    error
}

// bytes returns what the message counts towards the size of a request.
func (p *publishing) bytes() int { return p.size + len(p.message.Headers) + len(p.key) }

// lastContent caches the decoded properties, in case the next message has the same.
type lastContent struct {
	properties []byte
	message    commands.Message
	copies     []string
	delay      time.Duration
}

func (ch *channel) publish(m *codec.BasicPublish) error {
	if m.Immediate {
		return refuse(notImplemented, "immediate=true")
	}
	ch.content = &publishing{channel: ch, exchange: m.Exchange, key: m.RoutingKey, mandatory: m.Mandatory}
	return nil
}

// receive takes a frame of the content of a message.
func (ch *channel) receive(frame codec.Frame) error {
	p := ch.content
	switch {
	case frame.Type == codec.FrameHeader && !p.hasHeader:
		size, list, err := codec.ReadHeader(frame.Payload)
		if err != nil {
			return refuse(syntaxError, "%v", err)
		}
		if size > maxBodyBytes {
			ch.content = nil
			return refuse(preconditionFailed, "message size %d is larger than configured max size %d", size, maxBodyBytes)
		}
		p.hasHeader, p.size = true, int(size)
		if err := ch.readProperties(p, list); err != nil {
			ch.content = nil
			return err
		}
		if err := ch.reserveMemory(p); err != nil || ch.content == nil { // an earlier message may have closed the channel meanwhile
			ch.releaseMemory()
			return err
		}
	case frame.Type == codec.FrameBody && p.hasHeader && len(p.message.Payload)+len(frame.Payload) <= p.size:
		if p.message.Payload == nil {
			p.message.Payload = make([]byte, 0, p.size)
		}
		p.message.Payload = append(p.message.Payload, frame.Payload...)
	default:
		return refuse(unexpectedFrame, "a frame of type %d came at the wrong place of a message", frame.Type)
	}
	if len(p.message.Payload) < p.size {
		ch.bodyIdleTicks.Store(bodyInProgress)
		return nil
	}
	ch.bodyIdleTicks.Store(noBodyPending)
	ch.content = nil
	if ch.confirming {
		ch.published++
		p.tag = ch.published
	}
	if ch.tx != nil {
		if n := len(ch.tx.published); n == 0 || ch.tx.published[n-1].exchange != p.exchange {
			ch.connection.forgetExchange(p.exchange) // a missing exchange closes the channel now, not at tx.commit
		}
		err := ch.connection.retryWhileUnavailable(func(ctx context.Context) error {
			_, err := ch.connection.channelOf(ctx, target{p.exchange, p.key})
			return err
		})
		if err != nil {
			return err
		}
		ch.tx.published = append(ch.tx.published, p)
	} else {
		ch.connection.pending.published = append(ch.connection.pending.published, p)
		ch.connection.pending.bytes += ch.chargedBytes
		ch.chargedBytes = 0
	}
	return nil
}

// readProperties reads the properties of a message.
func (ch *channel) readProperties(p *publishing, list []byte) error {
	if !bytes.Equal(list, ch.lastContent.properties) || ch.lastContent.properties == nil {
		properties, err := codec.ReadProperties(list)
		if err != nil {
			return refuse(syntaxError, "%v", err)
		}
		user := ch.connection.identity.User
		if properties.UserID != "" && user != "" && properties.UserID != user {
			return refuse(preconditionFailed, "user_id property set to '%s' but authenticated user was '%s'", properties.UserID, user)
		}
		if properties.ReplyTo == directReplies {
			if ch.replies == "" {
				return refuse(preconditionFailed, "fast reply consumer does not exist")
			}
			properties.ReplyTo = ch.replies
		}
		copies := carbonCopies(&properties)
		message, err := messageOf(&properties, copies, ch.connection.server.LogID)
		if err != nil {
			return err
		}
		ch.lastContent = lastContent{bytes.Clone(list), message, copies, delayOf(properties.Headers)}
	}
	p.message, p.properties, p.copies = ch.lastContent.message, ch.lastContent.properties, ch.lastContent.copies
	p.message.RoutingKey, p.delay = p.key, ch.lastContent.delay
	if len(list)+len(p.message.Headers) > maxCachedProperties {
		ch.lastContent = lastContent{}
	}
	return nil
}

// target is where messages go: an exchange, or a queue if they go to the default exchange.
type target struct{ exchange, queue string }

// store stores messages published to one exchange or queue, and marks each with its outcome.
func (c *connection) store(t target, group []*publishing) {
	for len(group) > 0 {
		n, size := 0, 0
		for n < len(group) && n < maxBatchMessages && (n == 0 || size+group[n].bytes() <= maxBatchBytes) {
			size += group[n].bytes()
			n++
		}
		part := group[:n]
		err := c.retryWhileUnavailable(func(ctx context.Context) error { return c.storeOnce(ctx, t, part) })
		for _, p := range part {
			if err != nil && !p.done {
				p.fault = err
			}
		}
		group = group[n:]
	}
}

// requestOf returns the request that publishes messages to a target, if the client may do so.
func (c *connection) requestOf(ctx context.Context, t target, group []*publishing) (commands.PublishRequest, error) {
	channel, err := c.channelOf(ctx, t)
	if err == nil {
		err = c.allowPublish(t, channel)
	}
	delayed := false
	if err == nil && t.exchange != "" && slices.ContainsFunc(group, func(p *publishing) bool { return p.delay > 0 }) {
		var found commands.Declared
		found, err = c.exchange(ctx, t.exchange)
		delayed = attributesOf(found.AMQP).Arguments["x-delayed-type"] != nil
	}
	request := commands.PublishRequest{Channel: channel, Actor: c.actor, Messages: make([]commands.Message, len(group)), MaxPayload: maxBodyBytes, AMQP: true}
	if slices.ContainsFunc(group, func(p *publishing) bool { return p.message.CausedBy != nil }) {
		request.AllowCause = c.causeGuard()
	}
	for i, p := range group {
		m := &request.Messages[i]
		if *m = p.message; delayed {
			if m.Delay = p.delay; m.TTL > 0 {
				m.TTL += p.delay
			}
		}
	}
	return request, err
}

// storeOnce tries to store the messages that have no outcome. If some of them have to wait, it returns a temporary error.
func (c *connection) storeOnce(ctx context.Context, t target, group []*publishing) error {
	left := slices.DeleteFunc(slices.Clone(group), func(p *publishing) bool { return p.done })
	request, err := c.requestOf(ctx, t, left)
	if err != nil {
		return err
	}
	request.Partial = true
	result, err := c.server.Commands.Publish(ctx, request)
	if isCode(err, eventstore.ChannelNotFound) {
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
			p.done, p.unrouted = true, t.exchange != "" && len(outcome.RoutedTo) == 0
		case outcome.Err.Code == eventstore.QueueFull:
			p.done, p.refused = true, true
		case isTemporary(outcome.Err):
			if err := c.handleUnknownOutcome(outcome.Err, left[i:i+1]); err != nil {
				wait = err
			}
		default:
			p.done, p.fault = true, outcome.Err
		}
	}
	return wait
}

// handleUnknownOutcome handles messages whose outcome is unknown because the database did not respond. In confirm mode the
// client is told and decides. Otherwise the publish is retried, since a duplicate is better than a loss.
func (c *connection) handleUnknownOutcome(err error, left []*publishing) error {
	if e, ok := errors.AsType[*eventstore.Error](err); !ok || !e.Uncertain {
		return err
	}
	open := false
	for _, p := range left {
		if p.tag != 0 {
			p.done, p.refused = true, true
		}
		open = open || !p.done
	}
	if !open {
		return nil
	}
	return err
}

// handleMissingTarget handles messages whose target does not exist. A queue that is missing is no error: the messages go nowhere.
func (c *connection) handleMissingTarget(ctx context.Context, t target, left []*publishing) error {
	if t.exchange != "" {
		c.forgetExchange(t.exchange) // the exchange may have been redeclared under another channel name
		if _, err := c.channelOf(ctx, t); err != nil {
			return err
		}
		return eventstore.NewError(eventstore.Busy, "The exchange %s was declared again a moment ago.", t.exchange)
	}
	if c.forgetTarget(target{queue: t.queue}) {
		return eventstore.NewError(eventstore.Busy, "The queue %s may have been declared again as another channel.", t.queue)
	}
	for _, p := range left {
		p.done, p.unrouted = true, true
	}
	return nil
}

// respond returns unroutable messages and sends publisher confirms. One cumulative ack covers a channel's messages in
// the batch and all earlier ones. It must not cover a rejected message, which some clients would then consider stored.
func (c *connection) respond(batch []*publishing) {
	last := map[*channel]*publishing{} // last message to confirm on each channel
	count := map[*channel]int{}
	failed := map[*channel]bool{} // channels with a rejected message, which a cumulative ack would wrongly confirm
	confirm := func(b []byte, ch *channel) []byte {
		if count[ch] == 0 {
			return b
		}
		b = appendMethod(b, ch.id, &codec.BasicAck{DeliveryTag: last[ch].tag, Multiple: count[ch] > 1})
		count[ch] = 0
		return b
	}
	c.out.send(maxUnsentReplyBytes, func(b []byte) []byte {
		for _, p := range batch {
			if p.unrouted && p.mandatory {
				b = appendMethod(b, p.channel.id, &codec.BasicReturn{ReplyCode: noRoute, ReplyText: codeNames[noRoute], Exchange: p.exchange, RoutingKey: p.key})
				b = codec.AppendContent(b, p.channel.id, p.properties, p.message.Payload, c.frameMax)
			}
			failed[p.channel] = failed[p.channel] || p.fault != nil
			switch {
			case p.tag == 0 || failed[p.channel]:
			case p.refused:
				b = appendMethod(confirm(b, p.channel), p.channel.id, &codec.BasicNack{DeliveryTag: p.tag})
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

func (c *connection) failPublish(p *publishing) {
	f, known := faultOf(p.fault)
	if !known && !errors.Is(p.fault, context.Canceled) {
		c.server.Logger.Error("an AMQP publish failed", "client", c.name, "error", p.fault)
	}
	if f = f.causedBy(&codec.BasicPublish{}); f.endsConnection() {
		c.close(f)
	} else {
		p.channel.fail(f)
	}
}
