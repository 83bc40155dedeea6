package commands

import (
	"context"
	"errors"
	"sync"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// channel is what publishes, polls and acks need to know of a channel. While the id is in
// use, only linked and the fields behind it can change.
type channel struct {
	id           eventstore.ChannelID
	name         string
	fifo         bool
	exchange     bool
	stream       bool
	linked       bool    // some enabled link leads from here
	expires      bool    // the broker deletes the queue when it is unused
	limited      bool    // a queue that takes one publish at a time, because it has a limit
	keysBounded  bool    // an ack may make other messages of its key deliverable
	publishRate  float64 // messages per second of each producer; 0: no limit
	deliveryRate float64 // messages per second; 0: no limit
}

// channelCache keeps channels by name. An entry is out of date if another broker has
// deleted the channel. Then the SQL functions refuse its id, and the command reads the
// channel again. When the settings of a channel change, all brokers forget all entries.
type channelCache struct {
	mu        sync.RWMutex
	byName    map[string]channel
	names     map[eventstore.ChannelID]string // also of deleted channels
	forgotten int                             // how often entries were forgotten
}

const findChannelSQL = `-- commands.findChannel
select c.id, c.mode = 'fifo', c.kind = 'exchange', c.kind = 'stream', c.linked, c.delete_after > '0',
    c.limit_messages + c.limit_bytes > 0, c.key_concurrency > 0, c.publish_rate, c.delivery_rate
from leat.channels c
where c.name = $1 and c.deleted_at is null`

// findQueue looks up a queue by its name.
func (c *channelCache) findQueue(ctx context.Context, db querier, name string) (channel, error) {
	ch, err := c.find(ctx, db, name)
	switch {
	case err != nil:
		return channel{}, err
	case ch.exchange:
		return channel{}, eventstore.NoQueue(name, Exchange)
	case ch.stream:
		return channel{}, eventstore.NoQueue(name, Stream)
	}
	return ch, nil
}

// find looks up a channel by its name.
func (c *channelCache) find(ctx context.Context, db querier, name string) (channel, error) {
	c.mu.RLock()
	ch, ok := c.byName[name]
	forgotten := c.forgotten
	c.mu.RUnlock()
	if ok {
		return ch, nil
	}
	if !eventstore.IsName(name) {
		return channel{}, channelNotFound(name)
	}
	ch.name = name
	err := queryRow(ctx, db, findChannelSQL, []any{name}, &ch.id, &ch.fifo, &ch.exchange, &ch.stream, &ch.linked, &ch.expires,
		&ch.limited, &ch.keysBounded, &ch.publishRate, &ch.deliveryRate)
	if errors.Is(err, pgx.ErrNoRows) {
		return channel{}, channelNotFound(name)
	}
	if err != nil {
		return channel{}, err
	}
	if _, inTx := db.(pgx.Tx); !inTx { // a transaction may see a channel that is never committed
		c.mu.Lock()
		if c.forgotten == forgotten { // otherwise the entry may be out of date already
			c.byName[name] = ch
		}
		c.mu.Unlock()
	}
	return ch, nil
}

const channelNameSQL = `-- commands.channelName
select c.name
from leat.channels c
where c.id = $1`

// nameOf returns the name of a channel, even if the channel is deleted.
func (c *channelCache) nameOf(ctx context.Context, db querier, id eventstore.ChannelID) (string, error) {
	c.mu.RLock()
	name, ok := c.names[id]
	c.mu.RUnlock()
	if ok {
		return name, nil
	}
	if err := queryRow(ctx, db, channelNameSQL, []any{id}, &name); err != nil {
		return "", err
	}
	c.mu.Lock()
	c.names[id] = name
	c.mu.Unlock()
	return name, nil
}

// forget removes the entry of a channel.
func (c *channelCache) forget(name string) {
	c.mu.Lock()
	delete(c.byName, name)
	c.forgotten++
	c.mu.Unlock()
}

// forgetAll removes all entries.
func (c *channelCache) forgetAll() {
	c.mu.Lock()
	clear(c.byName)
	clear(c.names)
	c.forgotten++
	c.mu.Unlock()
}

func channelNotFound(name string) *eventstore.Error {
	return eventstore.NewError(eventstore.ChannelNotFound, "There is no channel %.300q.", name)
}

// isGone reports whether the error says that the channel does not exist any more.
func isGone(err error) bool {
	return errors.Is(err, &eventstore.Error{Code: eventstore.ChannelNotFound})
}
