package client

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// turnPatience is how long one turn may hold up the others. Its decision may be waiting for one of them, so they then go on
// without a turn, which the version check keeps safe.
const turnPatience = time.Second

type entityName struct{ stream, key string }

// keyTurns lets the updates of one key take turns within a client. Only one could win, and the others would load and decide in vain.
type keyTurns struct {
	mu    sync.Mutex
	lines map[entityName]*keyLine // of the keys that are being updated
}

// keyLine has the updates of one key, in order. The first has the turn.
type keyLine struct {
	places    list.List // of channels, each of which is closed at its turn
	turnBegan time.Time
}

// take waits for a turn at a key. Unless it fails, the caller has to call leave.
func (t *keyTurns) take(ctx context.Context, name entityName) (leave func(), err error) {
	mine := make(chan struct{})
	line, place := t.join(name, mine)
	leave = func() { t.leave(name, line, place) }
	for left := t.patienceLeft(line, place); left > 0; left = t.patienceLeft(line, place) {
		select {
		case <-mine:
		case <-time.After(left):
		case <-ctx.Done():
			leave()
			return nil, ctx.Err()
		}
	}
	return leave, nil
}

func (t *keyTurns) join(name entityName, mine chan struct{}) (*keyLine, *list.Element) {
	t.mu.Lock()
	defer t.mu.Unlock()
	line := t.lines[name]
	if line == nil {
		line = &keyLine{turnBegan: time.Now()}
		t.lines[name] = line
	}
	return line, line.places.PushBack(mine)
}

// patienceLeft returns how much longer a place has to wait, unless the line moves.
func (t *keyTurns) patienceLeft(line *keyLine, place *list.Element) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if line.places.Front() == place {
		return 0
	}
	return turnPatience - time.Since(line.turnBegan)
}

func (t *keyTurns) leave(name entityName, line *keyLine, place *list.Element) {
	t.mu.Lock()
	defer t.mu.Unlock()
	hadTurn := line.places.Front() == place
	line.places.Remove(place)
	if line.places.Len() == 0 {
		delete(t.lines, name)
	} else if hadTurn {
		line.turnBegan = time.Now()
		next, _ := line.places.Front().Value.(chan struct{})
		close(next)
	}
}
