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

	config := client.SubscribeConfig{Point: "board"}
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

// A stream has two types of event, and an old version of one. Any of them would decode into the struct of another, with
// zeros for the missing fields. So each event names its type and version, and the handler looks at that first.
func ExampleTyped_eventTypes() {
	type (
		Event    struct{ Type string }
		SoldV1   struct{ Euros int }
		Sold     struct{ Cents int }
		Refunded struct{ Cents int }
	)
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "till", api.ChannelSpec{Kind: "stream"})
	check(err)
	for _, event := range []string{
		`{"type": "Sold.v1", "euros": 20}`,
		`{"type": "Sold.v2", "cents": 1250}`,
		`{"type": "Refunded.v1", "cents": 500}`,
	} {
		_, err := leat.Publish(ctx, "till", api.Message{Payload: []byte(event)})
		check(err)
	}

	sold := func(_ context.Context, _ client.Message, sale Sold) error {
		fmt.Println("sold for", sale.Cents)
		return nil
	}
	soldV1 := func(ctx context.Context, m client.Message, old SoldV1) error {
		return sold(ctx, m, Sold{Cents: 100 * old.Euros})
	}
	refunded := func(_ context.Context, _ client.Message, refund Refunded) error {
		fmt.Println("refunded", refund.Cents)
		return client.ErrStop // a real reader would go on
	}
	dispatch := func(ctx context.Context, m client.Message, event Event) error {
		switch event.Type {
		case "Sold.v1":
			return client.Typed(soldV1)(ctx, m)
		case "Sold.v2":
			return client.Typed(sold)(ctx, m)
		case "Refunded.v1":
			return client.Typed(refunded)(ctx, m)
		default:
			return fmt.Errorf("unknown event type %q", event.Type)
		}
	}
	check(leat.Subscribe(ctx, "till", client.SubscribeConfig{From: "earliest"}, client.Typed(dispatch)))
	// Output:
	// sold for 2000
	// sold for 1250
	// refunded 500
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
			config := client.SubscribeConfig{Point: "counters", Partitions: 6}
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
