package client

import (
	"bytes"
	"cmp"
	"container/list"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// EntityCacheConfig configures an EntityCache. It needs either Fold or Snapshots.
type EntityCacheConfig[S any] struct {
	// Fold returns the state after an event; see Snapshots.Fold.
	Fold func(state S, event api.StreamMessage) (S, error)
	// Snapshots has the fold instead. Loads then start at the latest snapshot, as in UpdateState.
	Snapshots Snapshots[S]
	// MaxKeys is the most keys to remember. The least recently used one is forgotten first. Default: 10,000.
	MaxKeys int
	// TTL is how long after its last load a key is loaded again. Default: 5 minutes.
	TTL time.Duration
	// Clone returns a copy of a state that shares nothing that Fold or a decision changes. It is required if S holds a
	// reference: a pointer, slice, map, interface, function or channel, at any depth. A string or a time.Time is none.
	Clone func(S) S
	// Initial returns a new state for a key, before its first event. It needs Fold. Default: the zero value.
	Initial func() S
}

// EntityCache remembers the states of keys, so that its Update can decide and append without loading first. The broker
// refuses an append that rests on an outdated state, and Update then loads the key. Goroutines may use it concurrently.
type EntityCache[S any] struct {
	client *Client
	config EntityCacheConfig[S]

	mu       sync.Mutex
	entities map[entityName]*list.Element
	byUse    list.List // of entity[S], the least recently used first
}

// loadsAfterConflict is how many loads in a row have to find a key unchanged by other processes, before the cache is used
// for it again.
const loadsAfterConflict = 2

type entityName struct{ stream, key string }

// entity is what the cache remembers of a key.
type entity[S any] struct {
	entityName

	state    S                   // before events
	events   []api.StreamMessage // those that the last update has appended
	version  int64
	basis    string    // "" if the state must not be kept
	expires  time.Time // zero until the key has been loaded
	loadsDue int       // the number of updates that still have to load first
	unsaved  int       // the number of events after the latest snapshot
}

// NewEntityCache returns an empty cache for the streams of a client's broker.
func NewEntityCache[S any](c *Client, config EntityCacheConfig[S]) (*EntityCache[S], error) {
	if (config.Fold == nil) == (config.Snapshots.Fold == nil) || config.Fold != nil && config.Snapshots.Stream != "" || config.MaxKeys < 0 || config.TTL < 0 {
		return nil, errors.New("new entity cache: it needs either Fold or Snapshots, and no negative limit")
	}
	if config.Initial != nil && config.Fold == nil {
		return nil, errors.New("new entity cache: Initial needs Fold; with Snapshots, set their Initial")
	}
	if config.Clone == nil {
		if t := reflect.TypeFor[S](); holdsReference(t) {
			return nil, fmt.Errorf("new entity cache: the state holds a reference, so set Clone: func(state %[1]s) %[1]s "+
				"{ /* return a copy */ }. %s", t, cloneAdvice)
		}
		config.Clone = func(state S) S { return state }
	}
	if config.Fold != nil {
		config.Snapshots.Fold = config.Fold
		config.Snapshots.Initial = config.Initial
	}
	config.MaxKeys = cmp.Or(config.MaxKeys, 10_000)
	config.TTL = cmp.Or(config.TTL, 5*time.Minute)
	return &EntityCache[S]{client: c, config: config, entities: map[entityName]*list.Element{}}, nil
}

// Update is UpdateWith for a callback that decides on the key's state, which it may change. If the cache has that state,
// Update appends without loading. It loads after all if the callback fails, returns no messages, or has decided on an
// outdated state. A repeated update with a DedupID may therefore call it, but still returns the first result.
func (c *EntityCache[S]) Update(ctx context.Context, stream, key string, config UpdateConfig, decide func(state S) ([]api.Message, error),
) (result api.PublishResult, err error) {
	if config.Snapshot != nil {
		return result, errors.New("update with a cache: config.Snapshot must be nil")
	}
	e := c.take(entityName{stream, key})
	var decided []api.Message
	kept := func() (S, error) { return c.config.Clone(e.state), nil }
	keepAndDecide := func(state S) ([]api.Message, error) {
		e.state = c.config.Clone(state) // the callback may change its own
		e.events = nil
		messages, err := decide(state)
		if err != nil {
			return nil, err
		}
		decided = c.client.asStored(ctx, messages)
		return messages, c.config.Snapshots.check(kept, key, e.version, decided)
	}
	var done bool
	if result, done, err = c.tryRemembered(ctx, e, config, keepAndDecide); !done {
		e.basis = ""
		result, err = updateState(ctx, c.client, stream, key, c.config.Snapshots, config, func(h KeyHistory, state S, _ func() (S, error)) ([]api.Message, error) {
			c.loaded(&e, h)
			return keepAndDecide(state)
		})
	}
	e.appended(decided, result.Messages)
	if e.basis != "" {
		c.put(e)
	}
	return result, err
}

// tryRemembered appends a decision on the cached state. done is false if the key has to be loaded first.
func (c *EntityCache[S]) tryRemembered(ctx context.Context, e entity[S], config UpdateConfig, decide func(S) ([]api.Message, error),
) (result api.PublishResult, done bool, err error) {
	if e.loadsDue > 0 || time.Now().After(e.expires) || c.config.Snapshots.isDue(e.unsaved) {
		return result, false, nil
	}
	var messages []api.Message
	state, err := c.config.Snapshots.foldAll(e.state, e.events)
	if err == nil {
		messages, err = decide(state)
	}
	if err != nil || len(messages) == 0 { // a refusal counts only if the state is known to be current
		return result, false, err
	}
	result, err = c.client.appendDecision(ctx, e.stream, e.key, e.version, e.basis, config, messages)
	outdated := hasErrorCode(err, domain.VersionConflict) || hasErrorCode(err, domain.DedupConflict)
	repeated := config.DedupID != "" && len(result.Messages) > 0 && result.Messages[0].Duplicate // the first call may have stored more events
	return result, !outdated && !repeated, err
}

// loaded moves an entity to a loaded history. An incomplete one is not kept: later updates have to see its gap.
func (c *EntityCache[S]) loaded(e *entity[S], h KeyHistory) {
	c.mu.Lock()
	defer c.mu.Unlock()
	concurrent := c.entities[e.entityName]
	if e.expires.IsZero() || e.version == h.Version || concurrent != nil && entityOf[S](concurrent).version == h.Version {
		e.loadsDue = max(e.loadsDue-1, 0)
	} else {
		e.loadsDue = loadsAfterConflict
	}
	e.version = h.Version
	e.basis = h.Basis
	e.expires = time.Now().Add(c.config.TTL)
	e.unsaved = len(h.Messages)
	if c.config.Snapshots.isDue(e.unsaved) { // this update stores one
		e.unsaved = 0
	}
	if h.isIncomplete() {
		e.basis = ""
	}
}

// asStored returns messages with their causes and trace, but without the causes' header, which the broker does not store.
func (c *Client) asStored(ctx context.Context, messages []api.Message) []api.Message {
	stored := slices.Clone(messages)
	for i, m := range c.withCauses(ctx, messages) {
		stored[i].CausedBy = m.CausedBy
		c.AddTrace(ctx, &stored[i])
	}
	return stored
}

// appended adds stored messages. The broker dates none that is a duplicate, or was appended without a basis.
func (e *entity[S]) appended(messages []api.Message, results []api.Published) {
	for i, r := range results {
		if r.PublishedAt == nil {
			e.basis = ""
			return
		}
		e.version = r.Version
		e.unsaved++
		e.events = append(e.events, eventOf(e.key, messages[i], r))
	}
}

// eventOf returns an appended message as a load would.
func eventOf(key string, m api.Message, r api.Published) api.StreamMessage {
	payload := bytes.TrimSpace(m.Payload)
	contentType := api.ContentJSON
	if len(payload) == 0 {
		payload = m.PayloadBase64
		contentType = "application/octet-stream"
	}
	return api.StreamMessageOf(&domain.StreamMessage{
		Offset: *r.Offset, MessageID: r.MessageID, OriginMessageID: r.OriginMessageID, RoutingKey: key, Version: r.Version,
		Payload: bytes.Clone(payload), ContentType: cmp.Or(m.ContentType, contentType), Headers: bytes.Clone(m.Headers),
		PublishedAt: *r.PublishedAt, CausedBy: slices.Clone(m.CausedBy),
	})
}

// take removes a key's entity from the cache, so that no other update sees it change.
func (c *EntityCache[S]) take(name entityName) entity[S] {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.remove(name)
}

func (c *EntityCache[S]) remove(name entityName) entity[S] {
	element := c.entities[name]
	if element == nil {
		return entity[S]{entityName: name}
	}
	delete(c.entities, name)
	c.byUse.Remove(element)
	return entityOf[S](element)
}

// put adds an entity, and forgets the oldest ones.
func (c *EntityCache[S]) put(e entity[S]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove(e.entityName)
	c.entities[e.entityName] = c.byUse.PushBack(e)
	for c.byUse.Len() > c.config.MaxKeys || c.byUse.Len() > 0 && time.Now().After(entityOf[S](c.byUse.Front()).expires) {
		c.remove(entityOf[S](c.byUse.Front()).entityName)
	}
}

func entityOf[S any](element *list.Element) entity[S] {
	e, _ := element.Value.(entity[S])
	return e
}
