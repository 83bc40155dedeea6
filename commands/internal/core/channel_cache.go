package core

import (
	"context"
	"errors"
	"sync"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Channel is the channel metadata that publishes, polls and acks need. For a given ID, only Linked and the fields after
// it can change.
type Channel struct {
	ID           domain.ChannelID
	Name         string
	FIFO         bool
	Exchange     bool
	Stream       bool
	Linked       bool    // the channel has an enabled outgoing link
	Expires      bool    // the broker deletes the queue when it is unused
	Limited      bool    // a queue that takes one publish at a time, because it has a limit
	KeysBounded  bool    // keyConcurrency is set, so an ack may unblock other messages of its key
	SharesWrites bool    // a hint that leat_core.write_shared can store its messages
	SharesClaims bool    // likewise for leat_core.claim_shared
	MaxPriority  int     // the setting maxPriority, at which a standard queue caps priorities
	PublishRate  float64 // messages per second of each producer; 0: no limit
	DeliveryRate float64 // messages per second; 0: no limit
}

// ChannelCache keeps channels by name. An entry is out of date if another broker has
// deleted the channel. Then the SQL functions refuse its id, and the command reads the
// channel again. When the settings of a channel change, all brokers forget all entries.
type ChannelCache struct {
	mu            sync.RWMutex
	byName        map[string]Channel
	names         map[domain.ChannelID]string // includes deleted channels
	invalidations int                         // number of invalidations so far
}

// NewChannelCache returns an empty cache.
func NewChannelCache() *ChannelCache {
	return &ChannelCache{byName: map[string]Channel{}, names: map[domain.ChannelID]string{}}
}

const findChannelSQL = `-- commands.findChannel
select c.id, c.mode = 'fifo', c.kind = 'exchange', c.kind = 'stream', c.linked, c.delete_after > '0',
    c.limit_messages + c.limit_bytes > 0, c.key_concurrency > 0, c.max_priority, c.publish_rate, c.delivery_rate,
    leat_core.shares_writes(c), leat_core.shares_claims(c)
from leat.channels c
where c.name = $1 and c.deleted_at is null`

// FindQueue looks up a queue by its name.
func (c *ChannelCache) FindQueue(ctx context.Context, db stmt.Querier, name string) (Channel, error) {
	ch, err := c.Find(ctx, db, name)
	switch {
	case err != nil:
		return Channel{}, err
	case ch.Exchange:
		return Channel{}, eventstore.NoQueue(name, spec.Exchange)
	case ch.Stream:
		return Channel{}, eventstore.NoQueue(name, spec.Stream)
	}
	return ch, nil
}

// Find looks up a channel by its name.
func (c *ChannelCache) Find(ctx context.Context, db stmt.Querier, name string) (Channel, error) {
	c.mu.RLock()
	ch, ok := c.byName[name]
	forgotten := c.invalidations
	c.mu.RUnlock()
	if ok {
		return ch, nil
	}
	if !eventstore.IsName(name) {
		return Channel{}, ChannelNotFound(name)
	}
	ch.Name = name
	err := stmt.QueryRow(ctx, db, findChannelSQL, []any{name}, &ch.ID, &ch.FIFO, &ch.Exchange, &ch.Stream, &ch.Linked, &ch.Expires,
		&ch.Limited, &ch.KeysBounded, &ch.MaxPriority, &ch.PublishRate, &ch.DeliveryRate, &ch.SharesWrites, &ch.SharesClaims)
	if errors.Is(err, pgx.ErrNoRows) {
		return Channel{}, ChannelNotFound(name)
	}
	if err != nil {
		return Channel{}, err
	}
	if _, inTx := db.(pgx.Tx); !inTx { // cache only outside transactions, which may see a channel that never commits
		c.mu.Lock()
		if c.invalidations == forgotten { // do not cache a result that raced with an invalidation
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

// NameOf returns the name of a channel, even if the channel is deleted.
func (c *ChannelCache) NameOf(ctx context.Context, db stmt.Querier, id domain.ChannelID) (string, error) {
	c.mu.RLock()
	name, ok := c.names[id]
	c.mu.RUnlock()
	if ok {
		return name, nil
	}
	if err := stmt.QueryRow(ctx, db, channelNameSQL, []any{id}, &name); err != nil {
		return "", err
	}
	c.mu.Lock()
	c.names[id] = name
	c.mu.Unlock()
	return name, nil
}

// Forget removes the entry of a channel.
func (c *ChannelCache) Forget(name string) {
	c.mu.Lock()
	delete(c.byName, name)
	c.invalidations++
	c.mu.Unlock()
}

// ForgetAll removes all entries.
func (c *ChannelCache) ForgetAll() {
	c.mu.Lock()
	clear(c.byName)
	clear(c.names)
	c.invalidations++
	c.mu.Unlock()
}
