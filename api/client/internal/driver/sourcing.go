package main

import (
	"context"
	"encoding/json"
	"errors"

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
	AllowTrimmed   bool
	DedupID        string
	Every          int
}

func (j *job) runKeyCalls(ctx context.Context) error {
	for _, c := range j.Calls {
		seen := eventFields{}
		result, err := j.runKeyCall(ctx, c, seen)
		switch {
		case errors.As(err, new(*client.UnansweredError)):
			seen["error"] = "uncertain"
		case errors.Is(err, client.ErrHistoryTrimmed):
			seen["error"] = "history_trimmed"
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
	return nil
}

func (j *job) runKeyCall(ctx context.Context, c keyCall, seen eventFields) (api.PublishResult, error) {
	decide := func(h client.KeyHistory) ([]api.Message, error) {
		events := []any{}
		for _, m := range h.Messages {
			var headers struct{ Type *string }
			_ = json.Unmarshal(m.Headers, &headers)
			events = append(events, []any{m.Version, m.Payload, headers.Type})
		}
		seen["version"], seen["first"], seen["events"], seen["gaps"] = h.Version, h.First, events, append([]api.KeyGap{}, h.Gaps...)
		if seen["state"] = nil; h.Snapshot != nil {
			seen["state"] = h.Snapshot.State
		}
		seen["basis"] = h.Basis
		return c.Events, nil
	}
	switch c.Method {
	case "append":
		return j.leat.AppendIf(ctx, j.Channel, c.Key, c.Expected, c.Others, c.Events...)
	case "fold":
		folded := 0
		snapshots := client.Snapshots[[]int]{Stream: j.Channel + ".snapshots", Every: c.Every}
		snapshots.Fold = func(amounts []int, event api.StreamMessage) ([]int, error) {
			var amount int
			err := client.Decode(event.Content, &amount)
			folded++
			return append(amounts, amount), err
		}
		return client.UpdateState(ctx, j.leat, j.Channel, c.Key, snapshots, client.UpdateConfig{}, func(amounts []int) ([]api.Message, error) {
			seen["state"], seen["folded"] = append([]int{}, amounts...), folded
			clear(amounts) // must not reach the snapshot
			return c.Events, nil
		})
	case "update":
		return j.leat.UpdateWith(ctx, j.Channel, c.Key, client.UpdateConfig{Snapshot: c.Snapshot, AllowTrimmed: c.AllowTrimmed, DedupID: c.DedupID}, decide)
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
	config := projection.Config{Stream: j.Channel, Point: j.Point, Partitions: j.Partitions, MaxBatch: j.Batch}
	return projection.Run(ctx, j.leat, pool, config, func(ctx context.Context, tx pgx.Tx, m client.Message) error {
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
	})
}
