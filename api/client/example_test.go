package client_test

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/exampletest"
)

// A typed worker gets each payload as a struct. A payload that does not decode becomes a dead letter.
func ExampleTyped() {
	type Mail struct {
		Subject string `json:"subject"`
	}
	leat := exampletest.Client() // in your program: client.New("http://127.0.0.1:8080", client.Options{})
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "greetings", api.ChannelSpec{})
	check(err)
	_, err = leat.PublishValue(ctx, "greetings", "ann", Mail{Subject: "Welcome"})
	check(err)

	send := func(_ context.Context, d api.Delivery, mail Mail) error {
		fmt.Printf("to %s: %s\n", d.RoutingKey, mail.Subject)
		return client.ErrStop // acks the message and stops; a real worker returns nil
	}
	check(leat.Consume(ctx, "greetings", client.ConsumeConfig{Concurrency: 4}, client.Typed(send)))
	// Output: to ann: Welcome
}

// When its context ends, a worker finishes its running handlers, and returns the other messages to the queue.
func ExampleClient_Consume_gracefulShutdown() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "videos", api.ChannelSpec{})
	check(err)
	_, err = leat.PublishValue(ctx, "videos", "", "intro.mp4")
	check(err)

	running, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	convert := func(ctx context.Context, _ api.Delivery, file string) error {
		stop() // as if SIGTERM arrived now
		fmt.Println("converted", file)
		return ctx.Err() // nil: the handler's context lasts for the grace period
	}
	check(leat.Consume(running, "videos", client.ConsumeConfig{Grace: 25 * time.Second}, client.Typed(convert)))

	queue, err := leat.Channel(ctx, "videos")
	check(err)
	fmt.Println(queue.Counts.Ready, "ready,", queue.Counts.InFlight, "in flight")
	// Output:
	// converted intro.mp4
	// 0 ready, 0 in flight
}

// With KeyConcurrency, one customer's backlog cannot occupy all workers.
func ExampleClient_Poll_keyConcurrency() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "renders", api.ChannelSpec{Policy: api.PolicyPatch{KeyConcurrency: new(2)}})
	check(err)
	for scene, customer := range []string{"big", "big", "big", "big", "small"} {
		_, err := leat.PublishValue(ctx, "renders", customer, scene)
		check(err)
	}

	deliveries, err := leat.Poll(ctx, "renders", api.PollRequest{Max: 10})
	check(err)
	for _, d := range deliveries {
		fmt.Println(d.RoutingKey)
	}
	// Unordered output:
	// big
	// big
	// small
}

// A test runs a handler until its queue is empty, and checks what it has published. See package leattest.
func Example_unitTest() {
	type Order struct{ Net int }
	type Invoice struct{ Gross int }
	broker := exampletest.Broker() // in your test: leattest.New(t, "")
	for _, queue := range []string{"shop.orders", "shop.invoices"} {
		_, err := broker.Client.DeclareChannel(context.Background(), queue, api.ChannelSpec{})
		check(err)
	}
	bill := func(ctx context.Context, d api.Delivery, order Order) error {
		_, err := broker.Client.PublishValue(ctx, "shop.invoices", d.RoutingKey, Invoice{Gross: order.Net * 120 / 100})
		return err
	}

	broker.Publish("shop.orders", "ann", Order{Net: 100})
	calls := broker.Drain("shop.orders", client.Typed(bill))
	broker.AssertPublished("shop.invoices", Invoice{Gross: 120})
	fmt.Println(calls, "call")
	// Output: 1 call
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
