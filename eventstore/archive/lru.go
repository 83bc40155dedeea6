package archive

import (
	"slices"
	"sync"
)

// recent is a size-limited LRU cache. It is safe for concurrent use.
type recent[T any] struct {
	mu      sync.Mutex
	entries []entry[T]
	bytes   int
}

type entry[T any] struct {
	key   fragment
	value T
	bytes int
}

func (r *recent[T]) get(key fragment) (value T, found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, e := range slices.Backward(r.entries) {
		if e.key == key {
			r.entries = append(slices.Delete(r.entries, i, i+1), e)
			return e.value, true
		}
	}
	return value, false
}

func (r *recent[T]) put(key fragment, value T, size, most int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.bytes += size; r.bytes > most && len(r.entries) > 0; r.entries = slices.Delete(r.entries, 0, 1) {
		r.bytes -= r.entries[0].bytes
	}
	r.entries = append(r.entries, entry[T]{key, value, size})
}

func (r *recent[T]) clear() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.entries, r.bytes = nil, 0
}
