package client_test

import (
	"context"
	"fmt"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/exampletest"
)

// The log has an event for everything that has happened in a channel.
func ExampleClient_StreamEvents() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "refunds", api.ChannelSpec{})
	check(err)
	_, err = leat.PublishValue(ctx, "refunds", "ann", 30)
	check(err)
	check(leat.Consume(ctx, "refunds", client.ConsumeConfig{}, func(context.Context, api.Delivery) error {
		return client.ErrStop
	}))

	for event, err := range leat.StreamEvents(ctx, client.EventsFilter{Channel: "refunds"}) {
		check(err)
		fmt.Println(event.Kind)
	}
	// Output:
	// channel.declared
	// message.published
	// message.delivered
	// message.acked
}

// A recall runs exactly those messages again that a faulty version has acked.
func ExampleClient_Republish() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "bills", api.ChannelSpec{})
	check(err)
	for _, customer := range []string{"ann", "bob"} {
		_, err := leat.PublishValue(ctx, "bills", customer, 100)
		check(err)
	}
	billOne := func(version string) {
		check(leat.Consume(ctx, "bills", client.ConsumeConfig{Consumer: version}, func(_ context.Context, d api.Delivery) error {
			fmt.Println(version, "bills", d.RoutingKey)
			return client.ErrStop
		}))
	}
	billOne("billing-v41")
	billOne("billing-v42")

	recall := api.RepublishRequest{Source: "bills", Target: "bills", AckedBy: new("billing-v42")}
	_, err = leat.Republish(ctx, recall, nil)
	check(err)
	billOne("billing-v43")
	// Output:
	// billing-v41 bills ann
	// billing-v42 bills bob
	// billing-v43 bills bob
}
