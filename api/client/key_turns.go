package client

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// turnPatience is how long one turn may hold up the others. Its decision may be waiting for one of them, so the turn then passes
// to the next, which the version check keeps safe. If all went on at once, a busy key's line would never form again.
const turnPatience = time.Second

type entityName struct{ stream, key string }

// keyTurns lets the updates of one key take turns within a client. Only one could win, and the others would load and decide in vain.
type keyTurns struct {
	mu    sync.Mutex
	lines map[entityName]*keyLine // of the keys that are being updated
}

// keyLine has the updates of one key, in order. The first has the turn.
type keyLine struct {
	turns     list.List // of *keyTurn
	turnBegan time.Time
}

// keyTurn is the place of one update in its key's line.
type keyTurn struct {
	all   *keyTurns
	name  entityName
	place *list.Element // nil while it is not in the line
	begun chan struct{} // closed at its turn
}

// of returns the turn of a new update. The caller has to call leave.
func (t *keyTurns) of(name entityName) *keyTurn { return &keyTurn{all: t, name: name} }

// wait returns when the update has the turn. One that has lost its turn goes to the end of the line.
func (t *keyTurn) wait(ctx context.Context) error {
	t.join()
	for left := t.patienceLeft(); left > 0; left = t.patienceLeft() {
		select {
		case <-t.begun:
		case <-time.After(left):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// before returns a load that first waits for the turn.
func (t *keyTurn) before(ctx context.Context, load func(context.Context) (KeyHistory, error)) func() (KeyHistory, error) {
	return func() (KeyHistory, error) {
		if err := t.wait(ctx); err != nil {
			return KeyHistory{}, err
		}
		return load(ctx)
	}
}

func (t *keyTurn) join() {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	if t.place != nil {
		return
	}
	line := t.all.lines[t.name]
	if line == nil {
		line = &keyLine{turnBegan: time.Now()}
		t.all.lines[t.name] = line
	}
	t.begun = make(chan struct{})
	t.place = line.turns.PushBack(t)
}

// patienceLeft ends a turn that has lasted too long. It returns how much longer to wait, unless the line moves.
func (t *keyTurn) patienceLeft() time.Duration {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	line := t.all.lines[t.name]
	for t.place != nil && line.first() != t {
		if left := turnPatience - time.Since(line.turnBegan); left > 0 {
			return left
		}
		line.first().remove()
	}
	return 0
}

func (t *keyTurn) leave() {
	t.all.mu.Lock()
	defer t.all.mu.Unlock()
	if t.place != nil {
		t.remove()
	}
}

// remove takes the update out of its line. The caller holds the lock.
func (t *keyTurn) remove() {
	line := t.all.lines[t.name]
	hadTurn := line.first() == t
	line.turns.Remove(t.place)
	t.place = nil
	if line.turns.Len() == 0 {
		delete(t.all.lines, t.name)
	} else if hadTurn {
		line.turnBegan = time.Now()
		close(line.first().begun)
	}
}

func (l *keyLine) first() *keyTurn {
	turn, _ := l.turns.Front().Value.(*keyTurn)
	return turn
}
