package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/eventstore/domain"
)

func (j *job) consume(ctx context.Context) error {
	config := client.ConsumeConfig{
		Concurrency: j.Concurrency, MaxBatch: j.Batch, Grace: time.Millisecond,
		FullRetryBatches: j.FullRetryBatches, IsolateRetries: j.IsolateRetries,
	}
	if j.Batch == 0 {
		return j.leat.Consume(ctx, j.Channel, config, j.handle)
	}
	return j.leat.ConsumeBatches(ctx, j.Channel, config, func(ctx context.Context, batch []api.Delivery) error {
		emit("batch", eventFields{"size": len(batch)})
		var results client.BatchError
		for _, d := range batch {
			err := j.handle(ctx, d)
			if err != nil && j.Whole {
				return err
			}
			results = append(results, err)
		}
		return results
	})
}

func (j *job) subscribe(ctx context.Context) error {
	config := client.SubscribeConfig{
		Point: j.Point, Partitions: j.Partitions, Concurrency: j.Concurrency, MaxBatch: j.Batch,
		NoCommit: j.Manual, ReportFailures: j.Report,
	}
	if j.Point == "" {
		config.From = "earliest"
	}
	handle := func(ctx context.Context, m client.Message) error {
		err := j.handle(ctx, api.Delivery{MessageID: m.MessageID, RoutingKey: m.RoutingKey, Content: m.Content})
		if err == nil && instructionOf(m.Content).Do == "commit" {
			err = j.leat.Commit(ctx, j.Channel, j.Point, m)
		}
		return err
	}
	if j.Batch == 0 {
		return j.leat.Subscribe(ctx, j.Channel, config, handle)
	}
	return j.leat.SubscribeBatches(ctx, j.Channel, config, func(ctx context.Context, batch []client.Message) error {
		emit("batch", eventFields{"size": len(batch)})
		for _, m := range batch {
			if err := handle(ctx, m); err != nil {
				return err
			}
		}
		return nil
	})
}

// handlerInstruction holds the instructions that a test message's headers give its handler.
type handlerInstruction struct {
	Do, Until, Gate, Business string
	Explicit                  bool
	Odd                       int
	Error                     any
}

func instructionOf(content api.Content) (o handlerInstruction) {
	_ = json.Unmarshal(content.Headers, &o)
	return o
}

func (j *job) handle(ctx context.Context, d api.Delivery) error {
	var value any
	if err := client.Decode(d.Content, &value); err != nil {
		return err
	}
	if j.Typed {
		var order struct{ Total int }
		if err := client.Decode(d.Content, &order); err != nil {
			return client.DeadLetter(err)
		}
	}
	emit("begin", eventFields{"id": d.MessageID, "key": d.RoutingKey, "attempt": d.Attempt})
	o := instructionOf(d.Content)
	for _, err := os.Stat(o.Until); o.Until != "" && err != nil; _, err = os.Stat(o.Until) {
		<-time.After(10 * time.Millisecond) // not in a select: this handler ignores the end of its context
	}
	if j.Fixed && o.Do == "throw" {
		o.Do = ""
	}
	if err := j.runInstruction(ctx, d, o); err != nil {
		return err
	}
	if j.Brief {
		emit("end", eventFields{"id": d.MessageID, "key": d.RoutingKey})
		return nil
	}
	_, binary := value.([]byte)
	text, err := json.Marshal(value)
	emit("end", eventFields{
		"id": d.MessageID, "key": d.RoutingKey, "raw": d.Bytes(), "binary": binary, "json": string(text), "headers": string(d.Headers),
	})
	return err
}

func (j *job) runInstruction(ctx context.Context, d api.Delivery, o handlerInstruction) error {
	switch o.Do {
	case "throw":
		return client.WithClass("NoSuchOrder", errors.New("no order 7"))
	case "nested":
		return fmt.Errorf("no order 7: %w", errors.New(strings.Repeat("ü", 9000)+"the first cause"))
	case "snooze":
		if _, err := os.Stat(o.Gate); err != nil {
			return client.Snooze(50 * time.Millisecond)
		}
	case "down":
		if _, err := os.Stat(o.Gate); err != nil {
			return errors.New("the service is down")
		}
	case "odd":
		return unusualFailures[o.Odd%len(unusualFailures)]()
	case "compose":
		if o.Error != "overdue" || overdueAttempts.Add(1) <= 3 {
			return buildError(o.Error)
		}
	case "crash":
		os.Exit(137)
	case "slow":
		<-time.After(300 * time.Millisecond)
	case "hang":
		<-ctx.Done()
		emit("cancelled", eventFields{"id": d.MessageID})
		return ctx.Err()
	case "reply":
		return j.leat.Reply(ctx, d, api.Message{Payload: []byte("[" + string(d.Payload) + "]")})
	case "cause":
		return j.publishWithCauses(ctx, d.MessageID)
	case "inbox":
		return j.failAroundInboxCommit(ctx, d)
	case "apply":
		return j.applyViaInboxThenFail(ctx, d, o)
	case "forward":
		return j.publishInTransaction(ctx)
	}
	return nil
}

var overdueAttempts atomic.Int32

// buildError builds an error from a name, or from a list of "wrap" or "join" and further errors.
func buildError(shape any) error {
	list, nested := shape.([]any)
	if !nested {
		failure := errors.New("no order 7")
		return map[any]error{
			"fail": failure, "fatal": client.WithClass("Fatal", failure), "dead": client.DeadLetter(failure), "discard": client.Discard(failure),
			"stop": client.ErrStop, "snooze": client.Snooze(time.Hour), "overdue": client.Snooze(-time.Millisecond),
		}[shape]
	}
	var members []error
	for _, member := range list[1:] {
		members = append(members, buildError(member))
	}
	if list[0] == "wrap" {
		return fmt.Errorf("wrapped: %w", members[0])
	}
	return errors.Join(members...)
}

var unusualFailures = []func() error{
	func() error { panic(struct{}{}) },
	func() error { runtime.Goexit(); return nil },
	func() error { return (*client.NackError)(nil) },
	func() error { return errors.New("") },
	func() error { return client.Snooze(100_000 * time.Hour) },
	func() error { return errors.New("\xff\x00") },
	func() error { return &client.NackError{Action: "later"} },
	func() error { return client.RetryAfter(-time.Second, errors.New("yesterday")) },
}

// failAroundInboxCommit is a test handler that uses the inbox for exactly-once processing. It deliberately fails inside the inbox
// transaction on the first attempt, and after the commit on the second.
func (j *job) failAroundInboxCommit(ctx context.Context, d api.Delivery) error {
	conn, err := pgx.Connect(ctx, j.Database)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	box, err := inbox.New(j.Channel, "public.leat_inbox")
	if err != nil {
		return err
	}
	if err := box.Create(ctx, conn); err != nil {
		return err
	}
	first, err := box.Once(ctx, conn, d.OriginMessageID.String(), func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "insert into public.effects values ($1, $2)", j.Channel, d.Attempt)
		if err == nil && d.Attempt == 1 {
			return errors.New("in the effect")
		}
		return err
	})
	if first {
		return errors.New("after the effect")
	}
	return err
}

// publishWithCauses tests cause tracking: it publishes from a handler in several ways, each with its own routing key.
func (j *job) publishWithCauses(ctx context.Context, id domain.MessageID) error {
	out := j.Channel + ".out"
	effect := func(way string) api.Message {
		return api.Message{Payload: []byte("1"), RoutingKey: way + "-" + id.String()}
	}
	stranger, err := client.New(strings.Replace(j.URL, "127.0.0.1", "localhost", 1), client.Options{})
	if err != nil {
		return err
	}
	named := effect("named")
	named.CausedBy = []domain.MessageID{id}
	part := api.TransactionPublish{Channel: out, PublishRequest: api.PublishRequest{Messages: []api.Message{effect("transact")}}}
	publisher := client.NewPublisher(j.leat, out, client.PublisherConfig{})
	err = errors.Join(
		errorOnly(publisher.Publish(ctx, effect("publish"))),
		errorOnly(j.leat.Append(ctx, out, effect("append").RoutingKey, 0, effect("append"))),
		errorOnly(j.leat.Transact(ctx, api.Transaction{Publish: []api.TransactionPublish{part}})),
		errorOnly(j.leat.Publish(ctx, out, named)),
		errorOnly(j.leat.Publish(client.WithCauses(ctx), out, effect("none"))),
		errorOnly(stranger.Publish(ctx, out, effect("stranger"))),
		publisher.Close(ctx),
	)
	if err != nil {
		return err
	}
	flow, err := j.leat.Flow(ctx, id, client.FlowFilter{})
	var ids []domain.MessageID
	for _, m := range flow.Messages {
		ids = append(ids, m.MessageID)
	}
	emit("flow", eventFields{"ids": ids})
	return err
}

func errorOnly[T any](_ T, err error) error { return err }
