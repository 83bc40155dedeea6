// Command driver runs the Go client for the contract tests that all clients share. Each run performs one job, such as
// publishing or consuming. python/tests/test_contract.py describes the jobs.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/big"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

type job struct {
	Do, URL, Database, Channel, Point string
	Concurrency, Batch, Partitions    int
	Manual, Report, NoAutoCause       bool
	Fixed                             bool // no handler throws
	Typed, Brief, Batches, Whole      bool
	FullRetryBatches, IsolateRetries  bool
	TokenFile, Hold, Inbox, Gate      string
	Keys                              []string
	Steps                             []struct{ Method string }
	Timeout                           float64
	Messages                          []struct {
		Key, Kind, Value, ContentType string
		Bytes                         []byte
	}
	Calls     []keyCall
	Cache     struct{ MaxKeys, TTL int }
	Scenarios []scenario

	leat  *client.Client
	cache *client.EntityCache[*account]
	sums  *client.EntityCache[int]
}

type eventFields = map[string]any

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() (err error) {
	var j job
	if err := json.Unmarshal([]byte(os.Args[1]), &j); err != nil {
		return err
	}
	if j.leat, err = client.New(j.URL, client.Options{NoAutoCause: j.NoAutoCause, TokenFile: j.TokenFile}); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	jobs := map[string]func(context.Context) error{
		"consume": j.consume, "subscribe": j.subscribe, "publish": j.publish, "request": j.sendRequests, "ledger": j.runLedgerScenario,
		"keys": j.runKeyCalls, "project": j.runProjector, "replace": j.replaceMessages, "triage": j.triageDeadLetters, "transactions": j.runTxScenarios,
		"calls": j.makeCalls, "wait": j.waitForEach, "methods": j.callEachMethod, "rebuild": j.rebuildKeys,
	}
	return jobs[j.Do](ctx)
}

var outputMu sync.Mutex

func emit(event string, more eventFields) {
	outputMu.Lock()
	defer outputMu.Unlock()
	more["event"] = event
	more["at"] = float64(time.Now().UnixMicro()) / 1e6
	_ = json.NewEncoder(os.Stdout).Encode(more)
}

func errorCode(err error) string {
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		return string(problem.Code)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "timeout"
	}
	return fmt.Sprint(err)
}

func (j *job) publish(ctx context.Context) error {
	publisher := client.NewPublisher(j.leat, j.Channel, client.PublisherConfig{})
	var calls sync.WaitGroup
	for n, given := range j.Messages {
		integer, _ := new(big.Int).SetString(given.Value, 10)
		values := eventFields{
			"text": given.Value, "bytes": given.Bytes, "integer": integer, "json": json.RawMessage(given.Value), "unsendable": func() {},
		}
		m, err := client.Encode(values[given.Kind], given.ContentType)
		if err != nil {
			emit("refused", eventFields{"n": n})
			continue
		}
		m.RoutingKey = given.Key
		wait := publisher.PublishAsync(ctx, m)
		calls.Go(func() {
			_, err := wait()
			emit(map[bool]string{true: "stored", false: "refused"}[err == nil], eventFields{"n": n})
		})
	}
	calls.Wait()
	return publisher.Close(ctx)
}

// makeCalls runs the steps of the job, and reports the error of each.
func (j *job) makeCalls(ctx context.Context) error {
	calls := map[string]func() error{
		"get":     func() error { return errorOnly(j.leat.Channel(ctx, j.Channel)) },
		"publish": func() error { return errorOnly(j.leat.Publish(ctx, j.Channel, api.Message{Payload: []byte("1")})) },
		"delete":  func() error { return j.leat.DeleteChannel(ctx, j.Channel, false) },
	}
	for _, step := range j.Steps {
		text := ""
		if err := calls[step.Method](); err != nil {
			text = err.Error()
		}
		emit("call", eventFields{"error": text})
	}
	return nil
}

func (j *job) sendRequests(ctx context.Context) error {
	var calls sync.WaitGroup
	for n, given := range j.Messages {
		calls.Go(func() {
			m := api.Message{Payload: []byte(given.Value), Headers: []byte(`{"do":"reply"}`)}
			reply, err := j.leat.Request(ctx, j.Channel, m, client.RequestConfig{Timeout: time.Duration(j.Timeout * float64(time.Second))})
			if err != nil {
				emit("failed", eventFields{"n": n, "code": errorCode(err)})
				return
			}
			emit("reply", eventFields{"n": n, "value": reply.Payload})
		})
	}
	calls.Wait()
	return nil
}

func (j *job) runLedgerScenario(ctx context.Context) error {
	opening := api.Message{Payload: []byte("1000")}
	if _, err := j.leat.Append(ctx, j.Channel, "ann", 0, opening); err != nil {
		return err
	}
	_, conflict := j.leat.Append(ctx, j.Channel, "ann", 0, opening)
	failures := make([]error, 4)
	var calls sync.WaitGroup
	for n := range failures {
		calls.Go(func() { _, failures[n] = j.leat.Update(ctx, j.Channel, "ann", decideWithdrawal) })
	}
	calls.Wait()
	history, err := j.leat.Load(ctx, j.Channel, "ann")
	if err := errors.Join(errors.Join(failures...), err); err != nil {
		return err
	}
	_, behind := j.leat.WaitForPoint(ctx, j.Channel, j.Point, 0, 10*time.Millisecond)
	transaction := api.Transaction{
		Commit:  []api.TransactionCommit{{Stream: j.Channel, Point: j.Point, PointCommit: api.PointCommit{Offset: &history.Messages[0].Offset}}},
		Publish: []api.TransactionPublish{{Channel: j.Channel + ".out", PublishRequest: api.PublishRequest{Messages: []api.Message{opening}}}},
	}
	var duplicates []bool
	for range 2 {
		result, err := j.leat.Transact(ctx, transaction)
		if err != nil {
			return err
		}
		duplicates = append(duplicates, result.Duplicate)
	}
	point, err := j.leat.WaitForPoint(ctx, j.Channel, j.Point, 0, time.Second)
	emit("ledger", eventFields{"seen": []any{errorCode(conflict), history.Version, errorCode(behind), duplicates, point.Next}})
	return err
}

// waitForEach waits for the point to pass each of the first three offsets.
func (j *job) waitForEach(ctx context.Context) error {
	for offset := range domain.Offset(3) {
		point, err := j.leat.WaitForPoint(ctx, j.Channel, j.Point, offset, time.Second)
		if failure, ok := errors.AsType[*client.NotProcessedError](err); ok {
			point.Outcome = "not_processed: " + failure.Point.Outcome
		} else if err != nil {
			return err
		}
		emit("waited", eventFields{"outcome": point.Outcome})
	}
	return nil
}

func (j *job) replaceMessages(ctx context.Context) error {
	for _, given := range j.Messages {
		stored, err := j.leat.Replace(ctx, j.Channel, api.Message{RoutingKey: given.Key, Payload: []byte(given.Value), Delay: api.Duration(time.Hour)})
		if err != nil {
			emit("replaced", eventFields{"result": errorCode(err)})
			continue
		}
		emit("replaced", eventFields{"result": stored.MessageID})
	}
	return nil
}

// triageDeadLetters lists the dead letters of ann, recovers the first of them, and purges those of bob.
func (j *job) triageDeadLetters(ctx context.Context) error {
	page, err := j.leat.DeadLetters(ctx, j.Channel, client.DeadLettersFilter{MessagesFilter: client.MessagesFilter{RoutingKey: new("ann")}})
	if err != nil {
		return err
	}
	first := page.DeadLetters[0]
	recovered, err := j.leat.Recover(ctx, j.Channel, api.RecoverRequest{IDs: []domain.MessageID{first.MessageID}}, nil)
	if err != nil {
		return err
	}
	purged, err := j.leat.PurgeDeadLetters(ctx, j.Channel, api.PurgeDeadLettersRequest{Filter: &api.DeadLettersFilter{RoutingKey: new("bob")}}, nil)
	emit("triage", eventFields{"seen": []any{len(page.DeadLetters), first.Payload, first.Detail, recovered.Recovered, purged.Purged}})
	return err
}

func decideWithdrawal(history api.KeyPage) ([]api.Message, error) {
	balance := 0
	for _, m := range history.Messages {
		var amount int
		if err := client.Decode(m.Content, &amount); err != nil {
			return nil, err
		}
		balance += amount
	}
	if balance < 400 {
		return nil, nil
	}
	return []api.Message{{Payload: []byte("-400")}}, nil
}
