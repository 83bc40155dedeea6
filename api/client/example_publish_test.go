package client_test

import (
	"context"
	"fmt"
	"sync"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/exampletest"
)

// A delayed message waits in its queue. With a DedupID, it is stored once, even if the publish is repeated.
func ExampleClient_Publish_delayAndDedup() {
	type Reminder struct{ Invoice int }
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "reminders", api.ChannelSpec{})
	check(err)

	message, err := client.NewMessage("ann", Reminder{Invoice: 4711})
	check(err)
	message.Delay = api.Duration(7 * 24 * time.Hour)
	message.DedupID = "reminder-4711"
	for range 2 {
		published, err := leat.Publish(ctx, "reminders", message)
		check(err)
		fmt.Println("duplicate:", published.Duplicate)
	}

	queue, err := leat.Channel(ctx, "reminders")
	check(err)
	fmt.Println(queue.Counts.Delayed, "delayed")
	// Output:
	// duplicate: false
	// duplicate: true
	// 1 delayed
}

// Replace debounces: each call cancels the waiting message of its key, so only the last one is delivered.
func ExampleClient_Replace() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "reindex", api.ChannelSpec{})
	check(err)

	for revision := 1; revision <= 3; revision++ {
		message, err := client.NewMessage("doc-7", revision)
		check(err)
		message.Delay = api.Duration(time.Minute)
		_, err = leat.Replace(ctx, "reindex", message)
		check(err)
	}

	waiting, err := leat.Messages(ctx, "reindex", client.MessagesFilter{})
	check(err)
	for _, m := range waiting.Messages {
		fmt.Println("revision", string(m.Payload))
	}
	// Output: revision 3
}

// A link copies the messages whose routing key matches its pattern.
func ExampleClient_DeclareLink() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "checkout", api.ChannelSpec{Kind: "exchange", Type: "topic"})
	check(err)
	_, err = leat.DeclareChannel(ctx, "shipping", api.ChannelSpec{})
	check(err)
	_, err = leat.DeclareLink(ctx, api.LinkSpec{Source: "checkout", Target: "shipping", Match: api.Match{Pattern: new("order.*.paid")}})
	check(err)

	for _, key := range []string{"order.4711.placed", "order.4711.paid"} {
		published, err := leat.PublishValue(ctx, "checkout", key, 4711)
		check(err)
		fmt.Println(key, published.RoutedTo)
	}
	// Output:
	// order.4711.placed []
	// order.4711.paid [shipping]
}

// A publisher combines the messages of many goroutines into few requests.
func ExamplePublisher() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "orders", api.ChannelSpec{})
	check(err)

	publisher := client.NewPublisher(leat, "orders", client.PublisherConfig{})
	publish := func(order int) {
		_, err := publisher.Publish(ctx, api.Message{
			Payload: fmt.Appendf(nil, `{"order":%d}`, order),
			DedupID: fmt.Sprint("order ", order), // the queue stores the message once, even if it is sent again
		})
		check(err) // without an error, the message is stored
	}
	var callers sync.WaitGroup
	for order := range 100 {
		callers.Go(func() { publish(order) })
	}
	callers.Wait()
	publish(7) // the same message again
	check(publisher.Close(ctx))

	queue, err := leat.Channel(ctx, "orders")
	check(err)
	fmt.Println(queue.Counts.Ready, "orders")
	// Output: 100 orders
}
