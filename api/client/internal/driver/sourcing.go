package main

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api"
	"leat/api/client"
	"leat/api/client/projection"
)

// keyCall is one call in the "keys" job, as described in python/tests/test_event_sourcing.py.
type keyCall struct {
	Method, Key    string
	Events         []api.Message
	Expected, From int64
	Others         map[string]int64
	Snapshot       *client.Snapshot
	AllowErased    bool
	AllowTrimmed   bool
	DedupID        string
	Every          int
	Amount         int
	Quietly        bool
	NoClone        bool
	Explain        bool
	Times, Timeout int
	Inner          *keyCall
}

func (c keyCall) config() client.UpdateConfig {
	return client.UpdateConfig{Snapshot: c.Snapshot, AllowErased: c.AllowErased, AllowTrimmed: c.AllowTrimmed, DedupID: c.DedupID}
}

// add is an update with a cache that has snapshots.
func (j *job) add(ctx context.Context, c keyCall, seen eventFields) (_ api.PublishResult, err error) {
	if j.sums == nil {
		snapshots := client.Snapshots[int]{Stream: j.Channel + ".snapshots", Every: 5, Fold: func(sum int, event api.StreamMessage) (int, error) {
			var amount int
			err := client.Decode(event.Content, &amount)
			return sum + amount, err
		}}
		if j.sums, err = client.NewEntityCache(j.leat, client.EntityCacheConfig[int]{Snapshots: snapshots}); err != nil {
			return api.PublishResult{}, err
		}
	}
	return j.sums.Update(ctx, j.Channel, c.Key, c.config(), func(sum int) ([]api.Message, error) {
		seen["state"] = sum
		return c.Events, nil
	})
}

// account is the state of the call "book".
type account struct {
	amounts []int
	last    []any
}

func (j *job) book(ctx context.Context, c keyCall, seen eventFields) (_ api.PublishResult, err error) {
	if j.cache == nil {
		config := client.EntityCacheConfig[*account]{MaxKeys: j.Cache.MaxKeys, TTL: time.Duration(j.Cache.TTL) * time.Millisecond}
		config.Initial = func() *account { return &account{} }
		config.Fold = func(a *account, event api.StreamMessage) (*account, error) {
			var amount int
			err := client.Decode(event.Content, &amount)
			a.amounts = append(a.amounts, amount)
			a.last = []any{event.Version, event.MessageID, event.Offset, event.RoutingKey, event.PublishedAt, event.ContentType, event.Headers}
			return a, err
		}
		if !c.NoClone {
			config.Clone = func(a *account) *account { return &account{slices.Clone(a.amounts), a.last} }
		}
		if j.cache, err = client.NewEntityCache(j.leat, config); err != nil {
			return api.PublishResult{}, err
		}
	}
	var states [][]int
	return j.cache.Update(ctx, j.Channel, c.Key, c.config(), func(a *account) ([]api.Message, error) {
		states = append(states, append([]int{}, a.amounts...))
		seen["states"] = states
		seen["last"] = a.last
		balance := c.Amount
		for _, amount := range a.amounts {
			balance += amount
		}
		clear(a.amounts) // must not reach the cache
		switch {
		case balance >= 0:
			return c.Events, nil
		case c.Quietly:
			return nil, nil
		}
		return nil, api.NewProblem("overdrawn", "")
	})
}

// wallet is the state of the call "spend".
type wallet struct {
	Balance int `json:"balance"`
	Card    struct {
		Frozen bool `json:"frozen"`
	} `json:"card"`
}

func (j *job) spend(ctx context.Context, c keyCall, seen eventFields) (api.PublishResult, error) {
	folded := 0
	snapshots := client.Snapshots[wallet]{Stream: j.Channel + ".snapshots", Every: c.Every}
	snapshots.Fold = func(w wallet, event api.StreamMessage) (wallet, error) {
		var amount int
		err := client.Decode(event.Content, &amount)
		folded++
		w.Balance += amount
		w.Card.Frozen = w.Card.Frozen || amount == 0
		return w, err
	}
	return client.UpdateState(ctx, j.leat, j.Channel, c.Key, snapshots, c.config(), func(w wallet) ([]api.Message, error) {
		seen["state"] = w
		seen["folded"] = folded
		if w.Card.Frozen {
			return nil, api.NewProblem("frozen", "")
		}
		return c.Events, nil
	})
}

func (j *job) runKeyCalls(ctx context.Context) error {
	for _, c := range j.Calls {
		var calls sync.WaitGroup
		for range max(c.Times, 1) {
			calls.Go(func() { j.reportKeyCall(ctx, c) })
		}
		calls.Wait()
	}
	return nil
}

func (j *job) reportKeyCall(ctx context.Context, c keyCall) {
	if c.Timeout > 0 {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, time.Duration(c.Timeout)*time.Millisecond)
		defer cancel()
	}
	seen := eventFields{}
	result, err := j.runKeyCall(ctx, c, seen)
	if err != nil && c.Explain {
		seen["text"] = err.Error()
	}
	switch {
	case errors.As(err, new(*client.UnansweredError)):
		seen["error"] = "uncertain"
	case errors.Is(err, client.ErrHistoryTrimmed):
		seen["error"] = "history_trimmed"
	case errors.Is(err, context.DeadlineExceeded):
		seen["error"] = "timeout"
	case err != nil:
		seen["error"] = errorCode(err)
	default:
		versions := []int64{}
		for _, m := range result.Messages {
			versions = append(versions, m.Version)
		}
		seen["stored"] = versions
	}
	emit("called", eventFields{"seen": seen})
}

func (j *job) runKeyCall(ctx context.Context, c keyCall, seen eventFields) (api.PublishResult, error) {
	decide := func(h client.KeyHistory) ([]api.Message, error) {
		if c.Inner != nil && len(seen) == 0 {
			j.reportKeyCall(ctx, *c.Inner)
		}
		events := []any{}
		for _, m := range h.Messages {
			var headers struct{ Type *string }
			_ = json.Unmarshal(m.Headers, &headers)
			events = append(events, []any{m.Version, m.Payload, headers.Type})
		}
		seen["version"] = h.Version
		seen["first"] = h.First
		seen["events"] = events
		seen["gaps"] = append([]api.KeyGap{}, h.Gaps...)
		seen["state"] = nil
		if h.Snapshot != nil {
			seen["state"] = h.Snapshot.State
			if state, ok := h.Snapshot.State.(map[string]any); ok {
				seen["state"] = maps.Clone(state)
				clear(state) // must not reach the next attempt
			}
		}
		seen["basis"] = h.Basis
		return c.Events, nil
	}
	switch c.Method {
	case "append":
		return j.leat.AppendIf(ctx, j.Channel, c.Key, c.Expected, c.Others, c.Events...)
	case "book":
		return j.book(ctx, c, seen)
	case "add":
		return j.add(ctx, c, seen)
	case "spend":
		return j.spend(ctx, c, seen)
	case "fold":
		folded := 0
		snapshots := client.Snapshots[[]int]{Stream: j.Channel + ".snapshots", Every: c.Every}
		snapshots.Fold = func(amounts []int, event api.StreamMessage) ([]int, error) {
			var amount int
			err := client.Decode(event.Content, &amount)
			folded++
			return append(amounts, amount), err
		}
		return client.UpdateState(ctx, j.leat, j.Channel, c.Key, snapshots, c.config(), func(amounts []int) ([]api.Message, error) {
			seen["state"] = append([]int{}, amounts...)
			seen["folded"] = folded
			clear(amounts) // must not reach the snapshot
			return c.Events, nil
		})
	case "update":
		config := c.config()
		if c.Snapshot != nil && !c.NoClone {
			if state, ok := c.Snapshot.State.(map[string]any); ok {
				config = config.WithClone(func(any) any { return maps.Clone(state) })
			}
		}
		return j.leat.UpdateWith(ctx, j.Channel, c.Key, config, decide)
	default:
		page, err := j.leat.LoadFrom(ctx, j.Channel, c.Key, c.From)
		_, _ = decide(client.KeyHistory{KeyPage: page})
		return api.PublishResult{}, err
	}
}

func (j *job) runProjector(ctx context.Context) error {
	pool, err := pgxpool.New(ctx, j.Database)
	if err != nil {
		return err
	}
	defer pool.Close()
	defer emit("returned", eventFields{})
	config := projection.Config{Stream: j.Channel, Point: j.Point, Partitions: j.Partitions, MaxBatch: j.Batch, HoldKeysIn: j.Hold, Inbox: j.Inbox}
	apply := func(ctx context.Context, tx pgx.Tx, m client.Message) error {
		if j.Hold != "" {
			emit("applying", eventFields{"offset": m.Offset, "version": m.Version, "publishedAt": m.PublishedAt})
		}
		if _, err := tx.Exec(ctx, "insert into applied values ($1)", m.MessageID); err != nil {
			return err
		}
		switch instructionOf(m.Content).Do {
		case "swallow":
			_, _ = tx.Exec(ctx, "select 1 / 0")
		case "rollback":
			_ = tx.Rollback(ctx)
		case "abort":
			_, _ = tx.Exec(ctx, "rollback")
		}
		return j.handle(ctx, api.Delivery{MessageID: m.MessageID, RoutingKey: m.RoutingKey, Content: m.Content})
	}
	if !j.Batches {
		return projection.Run(ctx, j.leat, pool, config, apply)
	}
	return projection.RunBatches(ctx, j.leat, pool, config, func(ctx context.Context, tx pgx.Tx, batch []client.Message) (err error) {
		emit("batch", eventFields{"size": len(batch)})
		for i := 0; err == nil && i < len(batch); i++ {
			err = apply(ctx, tx, batch[i])
		}
		return err
	})
}
