package client

import (
	"slices"
	"sync"
)

// lanes distributes items to workers. Items with the same key are processed in order, one
// after another.
type lanes[T any] struct {
	mu     sync.Mutex
	more   sync.Cond // uses mu; signaled on a new item and on close
	ready  []lane[T]
	behind map[string][]T // waiting items by key; a key exists while one of its items is ready or in process
	closed bool
	alone  func(T) bool // reports whether an item needs a batch of its own; may be nil
	// unsure, if not nil, reports whether an item must not be given to a worker yet, for example because its lease may
	// have expired. Such an item also blocks those behind it. Call wake once it may proceed.
	unsure func(T) bool
}

type lane[T any] struct {
	item  T
	key   string
	keyed bool
}

func newLanes[T any]() *lanes[T] {
	l := &lanes[T]{behind: map[string][]T{}}
	l.more.L = &l.mu
	return l
}

// push adds an item. Items without a key do not wait for each other.
func (l *lanes[T]) push(key string, keyed bool, item T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if keyed {
		if behind, busy := l.behind[key]; busy {
			l.behind[key] = append(behind, item)
			return
		}
		l.behind[key] = nil
	}
	l.ready = append(l.ready, lane[T]{item, key, keyed})
	l.more.Signal()
}

// next waits for items, and returns at most the given number. Items of one key are in order.
// It returns none after close.
func (l *lanes[T]) next(most int) (items []T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.available() && !l.closed {
		l.more.Wait()
	}
	if l.closed {
		return nil
	}
	for more := true; more && len(items) < most; more = l.available() {
		first := l.ready[0]
		if l.alone != nil && l.alone(first.item) {
			most = 1
			if len(items) > 0 {
				break
			}
		}
		l.ready[0] = lane[T]{}
		l.ready = l.ready[1:]
		items = append(items, first.item)
		if behind := l.behind[first.key]; first.keyed && len(behind) > 0 {
			n := min(len(behind), most-len(items))
			if l.alone != nil {
				if i := slices.IndexFunc(behind[:n], l.alone); i >= 0 {
					n = i
				}
			}
			if l.unsure != nil {
				if i := slices.IndexFunc(behind[:n], l.unsure); i >= 0 {
					n = i
				}
			}
			items = append(items, behind[:n]...)
			l.behind[first.key] = behind[n:]
		}
	}
	return items
}

// available reports whether a worker may take the first item. The caller holds mu.
func (l *lanes[T]) available() bool {
	return len(l.ready) > 0 && (l.unsure == nil || !l.unsure(l.ready[0].item))
}

// wake makes the workers look at the items again.
func (l *lanes[T]) wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.more.Broadcast()
}

// finish ends the processing of a key's item, so that the next item of the key is ready.
func (l *lanes[T]) finish(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.follow(key)
}

// follow makes the next item of a key ready. The caller holds mu.
func (l *lanes[T]) follow(key string) {
	behind := l.behind[key]
	if len(behind) == 0 {
		delete(l.behind, key)
		return
	}
	l.behind[key] = behind[1:]
	l.ready = append(l.ready, lane[T]{behind[0], key, true})
	l.more.Signal()
}

// drop removes the waiting items that match.
func (l *lanes[T]) drop(match func(T) bool) (dropped []T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, behind := range l.behind {
		kept := behind[:0]
		for _, item := range behind {
			if match(item) {
				dropped = append(dropped, item)
			} else {
				kept = append(kept, item)
			}
		}
		clear(behind[len(kept):])
		l.behind[key] = kept
	}
	ready := l.ready
	l.ready = nil
	for _, first := range ready {
		if !match(first.item) {
			l.ready = append(l.ready, first)
			continue
		}
		dropped = append(dropped, first.item)
		if first.keyed {
			l.follow(first.key)
		}
	}
	l.more.Broadcast() // wake the workers: a removed item may have been blocking those behind it
	return dropped
}

// close wakes all workers that are waiting for items, and tells them that no more will come.
func (l *lanes[T]) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.more.Broadcast()
}
