package client

import "sync"

// keyedQueue distributes items to workers. Items with the same key are processed in order, one
// after another.
type keyedQueue[T any] struct {
	mu           sync.Mutex
	itemAdded    sync.Cond // uses mu; signaled on a new item and on close
	ready        []keyedItem[T]
	waitingByKey map[string][]T // waiting items by key; a key exists while one of its items is ready or in process
	closed       bool
	batchLimit   func(T) int // returns the size of the largest batch that an item may be in; may be nil
	// mustWait, if not nil, reports whether an item must not be given to a worker yet, for example because its lease may
	// have expired. Such an item also blocks those behind it. Call wake once it may proceed.
	mustWait func(T) bool
}

type keyedItem[T any] struct {
	item   T
	key    string
	hasKey bool
}

func newKeyedQueue[T any]() *keyedQueue[T] {
	l := &keyedQueue[T]{waitingByKey: map[string][]T{}}
	l.itemAdded.L = &l.mu
	return l
}

// push adds an item. Items without a key do not wait for each other.
func (l *keyedQueue[T]) push(key string, keyed bool, item T) {
	l.pushAll([]keyedItem[T]{{item, key, keyed}})
}

// pushAll adds items in one step, so that a waiting worker can take them as one batch.
func (l *keyedQueue[T]) pushAll(items []keyedItem[T]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, next := range items {
		if next.hasKey {
			if behind, busy := l.waitingByKey[next.key]; busy {
				l.waitingByKey[next.key] = append(behind, next.item)
				continue
			}
			l.waitingByKey[next.key] = nil
		}
		l.ready = append(l.ready, next)
		l.itemAdded.Signal()
	}
}

// takeBatch waits for items, and returns at most the given number. Items of one key are in order.
// It returns none after close.
func (l *keyedQueue[T]) takeBatch(most int) (items []T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.hasReadyItem() && !l.closed {
		l.itemAdded.Wait()
	}
	if l.closed {
		return nil
	}
	// admit adds an item to the batch if it may join it.
	admit := func(item T) bool {
		if l.batchLimit != nil {
			most = min(most, l.batchLimit(item))
		}
		if len(items) >= most {
			return false
		}
		items = append(items, item)
		return true
	}
	for more := true; more && admit(l.ready[0].item); more = l.hasReadyItem() {
		first := l.ready[0]
		l.ready[0] = keyedItem[T]{}
		l.ready = l.ready[1:]
		if behind := l.waitingByKey[first.key]; first.hasKey {
			for len(behind) > 0 && (l.mustWait == nil || !l.mustWait(behind[0])) && admit(behind[0]) {
				behind = behind[1:]
			}
			l.waitingByKey[first.key] = behind
		}
	}
	return items
}

// hasReadyItem reports whether a worker may take the first item. The caller holds mu.
func (l *keyedQueue[T]) hasReadyItem() bool {
	return len(l.ready) > 0 && (l.mustWait == nil || !l.mustWait(l.ready[0].item))
}

// wake makes the workers look at the items again.
func (l *keyedQueue[T]) wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.itemAdded.Broadcast()
}

// finishKey ends the processing of a key's item, so that the next item of the key is ready.
func (l *keyedQueue[T]) finishKey(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.promoteNext(key)
}

// promoteNext makes the next item of a key ready. The caller holds mu.
func (l *keyedQueue[T]) promoteNext(key string) {
	behind := l.waitingByKey[key]
	if len(behind) == 0 {
		delete(l.waitingByKey, key)
		return
	}
	l.waitingByKey[key] = behind[1:]
	l.ready = append(l.ready, keyedItem[T]{behind[0], key, true})
	l.itemAdded.Signal()
}

// drop removes the waiting items that match.
func (l *keyedQueue[T]) drop(match func(T) bool) (dropped []T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, behind := range l.waitingByKey {
		kept := behind[:0]
		for _, item := range behind {
			if match(item) {
				dropped = append(dropped, item)
			} else {
				kept = append(kept, item)
			}
		}
		clear(behind[len(kept):])
		l.waitingByKey[key] = kept
	}
	ready := l.ready
	l.ready = nil
	for _, first := range ready {
		if !match(first.item) {
			l.ready = append(l.ready, first)
			continue
		}
		dropped = append(dropped, first.item)
		if first.hasKey {
			l.promoteNext(first.key)
		}
	}
	l.itemAdded.Broadcast() // wake the workers: a removed item may have been blocking those behind it
	return dropped
}

// close wakes all workers that are waiting for items, and tells them that no more will come.
func (l *keyedQueue[T]) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.itemAdded.Broadcast()
}
