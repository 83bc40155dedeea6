package routing

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
)

const (
	reloadPauseFactor = 10              // reloading a channel whose links keep changing takes at most 1/10 of the time
	maxReloadPause    = 2 * time.Second // caps the pause after a slow reload, which may just have been waiting for a connection
	evictAfterIdle    = time.Minute     // idle time after which a table may be evicted
)

// Cache holds the compiled routing tables of the channels that a broker publishes to. Its zero value is ready for use.
type Cache struct {
	mu           sync.Mutex
	entries      map[domain.ChannelID]*entry
	lastEviction time.Time
}

type entry struct {
	table        *Table
	upToDate     bool
	loading      chan struct{} // closed when the load ends; nil: none runs
	nextReloadAt time.Time     // earliest time of the next reload
	lastUsed     time.Time
}

// Get returns the table of a channel, and loads it if necessary. nil leaves the routing to the database.
func (c *Cache) Get(ctx context.Context, pool *pgxpool.Pool, source domain.ChannelID) (*Table, error) {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entry(source, now)
	if loading := e.loading; loading != nil {
		c.mu.Unlock()
		select {
		case <-loading:
		case <-ctx.Done():
		}
		c.mu.Lock()
		return e.table, ctx.Err()
	}
	if e.upToDate || now.Before(e.nextReloadAt) {
		return e.table, nil
	}
	e.loading = make(chan struct{})
	c.mu.Unlock()
	table, err := Load(ctx, pool, source)
	c.mu.Lock()
	close(e.loading)
	*e = entry{table: table, upToDate: err == nil, nextReloadAt: now.Add(min(reloadPauseFactor*time.Since(now), maxReloadPause)), lastUsed: now}
	return table, err
}

// Outdated evicts a channel's cached routing table after the database has reported it as stale.
func (c *Cache) Outdated(source domain.ChannelID, table *Table) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[source]; e != nil && e.table == table {
		e.table = nil
		e.upToDate = false
	}
}

func (c *Cache) entry(source domain.ChannelID, now time.Time) *entry {
	if now.Sub(c.lastEviction) > evictAfterIdle {
		maps.DeleteFunc(c.entries, func(_ domain.ChannelID, e *entry) bool { return e.lastUsed.Before(c.lastEviction) })
		c.lastEviction = now
	}
	e := c.entries[source]
	if e == nil {
		if c.entries == nil {
			c.entries = map[domain.ChannelID]*entry{}
		}
		e = &entry{}
		c.entries[source] = e
	}
	e.lastUsed = now
	return e
}
