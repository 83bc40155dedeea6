package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/exampletest"
	"leat/eventstore/domain"
)

// A subscriber with a replication point continues where the last subscriber with this point
// ended.
func ExampleClient_Subscribe() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "prices", api.ChannelSpec{Kind: "stream"})
	check(err)
	for price := range 5 {
		_, err := leat.Publish(ctx, "prices", api.Message{Payload: fmt.Append(nil, 10*price)})
		check(err)
	}

	config := client.SubscribeConfig{Point: "board", From: "earliest"}
	for _, last := range []string{"20", "40"} {
		err := leat.Subscribe(ctx, "prices", config, func(_ context.Context, price client.Message) error {
			fmt.Printf("offset %d: %s\n", price.Offset, price.Payload)
			if string(price.Payload) == last {
				return client.ErrStop // the handled messages are committed
			}
			return nil
		})
		check(err)
		fmt.Println("stopped")
	}
	// Output:
	// offset 0: 0
	// offset 1: 10
	// offset 2: 20
	// stopped
	// offset 3: 30
	// offset 4: 40
	// stopped
}

// The members of a group share a stream by routing key.
func ExampleClient_Subscribe_group() {
	leat := exampletest.Client()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	_, err := leat.DeclareChannel(ctx, "clicks", api.ChannelSpec{Kind: "stream"})
	check(err)

	var mu sync.Mutex
	users := map[string]int{}
	var members sync.WaitGroup
	for range 3 {
		members.Go(func() {
			config := client.SubscribeConfig{Point: "counters", Partitions: 6, From: "earliest"}
			check(leat.Subscribe(ctx, "clicks", config, func(_ context.Context, click client.Message) error {
				mu.Lock()
				defer mu.Unlock()
				users[click.RoutingKey] = max(users[click.RoutingKey], int(click.Payload[0]-'0'))
				if users["Ann"] == 3 && users["Bob"] == 3 && users["Eve"] == 3 {
					stop()
				}
				return nil
			}))
		})
	}
	for click := 1; click <= 3; click++ {
		for _, user := range []string{"Ann", "Bob", "Eve"} {
			_, err := leat.Publish(context.Background(), "clicks", api.Message{RoutingKey: user, Payload: fmt.Append(nil, click)})
			check(err)
		}
	}
	members.Wait()
	fmt.Println(users)
	// Output: map[Ann:3 Bob:3 Eve:3]
}

// An append succeeds only if its key still has the expected version, so one of two competing writers has to decide again.
func ExampleClient_Append() {
	type Reserved struct{ Guest string }
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "seats", api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{Versioned: new(true)}})
	check(err)

	seat, err := leat.Load(ctx, "seats", "7A") // both guests see a free seat
	check(err)
	for _, guest := range []string{"Ann", "Bob"} {
		event, err := client.NewMessage("7A", Reserved{Guest: guest})
		check(err)
		_, err = leat.Append(ctx, "seats", "7A", seat.Version, event)
		if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Code == domain.VersionConflict {
			fmt.Println(guest, "is too late")
			continue
		}
		check(err)
		fmt.Println(guest, "has the seat")
	}
	// Output:
	// Ann has the seat
	// Bob is too late
}
