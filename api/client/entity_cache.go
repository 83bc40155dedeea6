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
	// TTL is how long a state is used until the key is loaded anew, from its snapshot or its first event. Default: 5 minutes.
	TTL time.Duration
	// Clone returns a copy of a state that shares nothing that Fold or a decision changes. It is required if S holds a
	// reference: a pointer, slice, map, interface, function or channel, at any depth. A string or a time.Time is none.
	Clone func(S) S
	// Initial returns a new state for a key, before its first event. It needs Fold. Default: the zero value.
	Initial func() S
}

// EntityCache remembers the states of keys, so that its Update can decide and append without loading first. The broker
// refuses an append that rests on an outdated state, and Update then loads the events that it lacks. Goroutines may use it
// concurrently.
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
	erased   bool      // some events of the key were erased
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
	if c.config.Snapshots.Stream == stream {
		return result, errSnapshotsConfig
	}
	name := entityName{stream, key}
	turn := c.client.turns.of(name)
	defer turn.leave()
	if err := turn.wait(ctx); err != nil {
		return result, err
	}
	u := cachedUpdate[S]{
		cache: c, entity: c.take(name), decide: decide,
		folding: folding[S]{client: c.client, entityName: name, snapshots: c.config.Snapshots, config: config},
	}
	var done bool
	if result, done, err = u.tryRemembered(ctx); !done {
		load := turn.before(ctx, u.load)
		result, err = c.client.loadAndAppend(ctx, stream, key, config, load, func(h KeyHistory) ([]api.Message, error) { return u.decideOnLoaded(ctx, h) })
		err = u.folding.finish(ctx, err)
	}
	u.entity.appended(u.decided, result.Messages)
	if u.entity.basis != "" && !u.doubted {
		c.put(u.entity)
	}
	return result, err
}

// cachedUpdate is one call of EntityCache.Update.
type cachedUpdate[S any] struct {
	cache   *EntityCache[S]
	entity  entity[S]
	folding folding[S]
	decide  func(S) ([]api.Message, error)

	decided  []api.Message // the last decision, as the broker stores it
	doubted  bool          // a load has begun, and the entity has not been moved to its result
	caughtUp bool          // that result has only the events that follow the entity
}

// isUsable reports whether the update may start from the entity's state.
func (u *cachedUpdate[S]) isUsable() bool {
	return u.entity.basis != "" && time.Now().Before(u.entity.expires) && !u.folding.snapshots.isDue(u.entity.unsaved)
}

// tryRemembered appends a decision on the cached state. done is false if the key has to be loaded first.
func (u *cachedUpdate[S]) tryRemembered(ctx context.Context) (result api.PublishResult, done bool, err error) {
	e, config := &u.entity, u.folding.config
	if !u.isUsable() || e.loadsDue > 0 || e.erased && !config.allowsErased() {
		return result, false, nil
	}
	var messages []api.Message
	state, err := u.resume(nil)
	if err == nil {
		messages, err = u.keepAndDecide(ctx, state)
	}
	if err != nil || len(messages) == 0 { // a refusal counts only if the state is known to be current
		return result, false, err
	}
	result, err = u.cache.client.appendDecision(ctx, e.stream, e.key, e.version, e.basis, config, messages)
	outdated := hasErrorCode(err, domain.VersionConflict) || hasErrorCode(err, domain.DedupConflict)
	repeated := config.DedupID != "" && len(result.Messages) > 0 && result.Messages[0].Duplicate // the first call may have stored more events
	return result, !outdated && !repeated, err
}

// resume folds the entity's own events into its state, and then some more. A fold that fails may have spoiled that state.
func (u *cachedUpdate[S]) resume(more []api.StreamMessage) (S, error) {
	state, err := u.folding.snapshots.foldAll(u.entity.state, append(u.entity.events, more...))
	if err != nil {
		u.entity.basis = ""
	}
	return state, err
}

func (u *cachedUpdate[S]) keepAndDecide(ctx context.Context, state S) ([]api.Message, error) {
	e, clone := &u.entity, u.cache.config.Clone
	e.state = clone(state) // the callback may change its own
	e.events = nil
	messages, err := u.decide(state)
	if err != nil {
		return nil, err
	}
	u.decided = u.cache.client.asStored(ctx, messages)
	return messages, u.folding.snapshots.check(func() (S, error) { return clone(e.state), nil }, e.key, e.version, u.decided)
}

// load returns the events that the entity lacks, or else the key's history. The broker checks the entity as it checks a snapshot.
func (u *cachedUpdate[S]) load(ctx context.Context) (h KeyHistory, err error) {
	u.doubted = true
	u.caughtUp = false
	if !u.isUsable() {
		return u.folding.load(ctx)
	}
	e, c, snapshots := &u.entity, u.cache.client, u.folding.snapshots
	known, dedupID := &Snapshot{Version: e.version, Basis: e.basis}, u.folding.config.DedupID
	if snapshots.Stream == "" {
		h, err = c.loadKeyAfterSnapshot(ctx, e.stream, e.key, known, dedupID)
	} else { // with more events than this, a snapshot is due or has been stored
		h, err = c.loadPageAfter(ctx, e.stream, e.key, known, snapshots.every()-e.unsaved, dedupID)
	}
	u.caughtUp = e.isContinuedBy(h) && !snapshots.isDue(e.unsaved+len(h.Messages))
	isWhole := h.Snapshot == nil && snapshots.Stream == ""
	if err != nil || h.Appended != nil || u.caughtUp || isWhole {
		return h, err
	}
	return u.folding.load(ctx)
}

// isContinuedBy reports whether a history has all the events after the entity, and none before them has changed. The broker only
// counts a key's erased events, so that is certain if the basis is the same, or if the key has never lost an event.
func (e *entity[S]) isContinuedBy(h KeyHistory) bool {
	return h.Snapshot != nil && h.Version == e.version+int64(len(h.Messages)) && (h.Basis == e.basis || h.First == 1 && !h.PartlyErased)
}

// decideOnLoaded moves the entity to a history from load, and decides on its state.
func (u *cachedUpdate[S]) decideOnLoaded(ctx context.Context, h KeyHistory) (_ []api.Message, err error) {
	e := &u.entity
	if e.expires.IsZero() || e.version == h.Version {
		e.loadsDue = max(e.loadsDue-1, 0)
	} else {
		e.loadsDue = loadsAfterConflict
	}
	var state S
	if u.caughtUp {
		state, err = u.resume(h.Messages)
		e.unsaved += len(h.Messages)
	} else {
		state, err = u.folding.fold(h)
		e.expires = time.Now().Add(u.cache.config.TTL)
		e.erased = h.PartlyErased
		e.unsaved = len(h.Messages)
		if u.folding.snapshots.isDue(e.unsaved) { // this update stores one
			e.unsaved = 0
		}
	}
	if err != nil {
		return nil, err
	}
	u.doubted = false
	e.version = h.Version
	e.basis = h.Basis
	if h.isTrimmed() { // later updates have to see the gap
		e.basis = ""
	}
	return u.keepAndDecide(ctx, state)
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
