package lookup

import (
	"container/list"
	"sync"
)

// lruCache is an LRU cache with a limit in bytes, where the usual libraries count entries. It is safe for concurrent use.
type lruCache[K comparable, V any] struct {
	mu    sync.Mutex
	byKey map[K]*list.Element
	byUse list.List // of cacheEntry, the most recently used one last
	bytes int
}

type cacheEntry[K comparable, V any] struct {
	key   K
	value V
	bytes int
}

func (c *lruCache[K, V]) get(key K) (value V, found bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	element := c.byKey[key]
	if element == nil {
		return value, false
	}
	c.byUse.MoveToBack(element)
	entry, found := element.Value.(cacheEntry[K, V])
	return entry.value, found
}

// put keeps a value even if it is larger than the limit by itself.
func (c *lruCache[K, V]) put(key K, value V, size, most int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drop(c.byKey[key])
	for c.bytes+size > most && c.byUse.Len() > 0 {
		c.drop(c.byUse.Front())
	}
	if c.byKey == nil {
		c.byKey = map[K]*list.Element{}
	}
	c.byKey[key] = c.byUse.PushBack(cacheEntry[K, V]{key, value, size})
	c.bytes += size
}

func (c *lruCache[K, V]) remove(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drop(c.byKey[key])
}

// drop removes an element, which may be nil. The caller holds mu.
func (c *lruCache[K, V]) drop(element *list.Element) {
	if element == nil {
		return
	}
	entry, _ := c.byUse.Remove(element).(cacheEntry[K, V])
	delete(c.byKey, entry.key)
	c.bytes -= entry.bytes
}

func (c *lruCache[K, V]) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.byKey = nil
	c.byUse.Init()
	c.bytes = 0
}
