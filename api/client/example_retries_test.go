package client_test

import (
	"context"
	"errors"
	"fmt"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/exampletest"
)

// The result of the handler decides whether the message is acked, retried or becomes a dead letter.
func ExampleClient_Consume() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "mails", api.ChannelSpec{Policy: api.PolicyPatch{
		Retry: api.RetryPatch{BaseDelay: new(api.Duration(0)), MaxDelay: new(api.Duration(0))},
	}})
	check(err)
	_, err = leat.PublishBatch(ctx, "mails", client.Batch{Messages: []api.Message{
		{Payload: []byte(`"to Ann"`)}, {Payload: []byte(`"to nobody"`)}, {Payload: []byte(`"to Bob"`)},
	}})
	check(err)

	err = leat.Consume(ctx, "mails", client.ConsumeConfig{}, func(_ context.Context, mail api.Delivery) error {
		fmt.Printf("%s, attempt %d\n", mail.Payload, mail.Attempt)
		switch {
		case string(mail.Payload) == `"to nobody"`:
			return client.DeadLetter(errors.New("no such address"))
		case string(mail.Payload) == `"to Bob"` && mail.Attempt == 1:
			return errors.New("the server is busy") // the message is redelivered, as the queue's retry policy says
		case mail.Attempt == 2:
			return client.ErrStop // acks the message and stops the consumer
		default:
			return nil // returning nil acks the message
		}
	})
	check(err)

	dead, err := leat.DeadLetters(ctx, "mails", client.DeadLettersFilter{})
	check(err)
	for _, mail := range dead.DeadLetters {
		fmt.Printf("dead: %s, %s\n", mail.Payload, mail.Detail)
	}
	// Output:
	// "to Ann", attempt 1
	// "to nobody", attempt 1
	// "to Bob", attempt 1
	// "to Bob", attempt 2
	// dead: "to nobody", no such address
}

// A batch handler gets the waiting messages together. Its BatchError has a result for each, so that one bad message
// does not fail the others.
func ExampleClient_ConsumeBatches() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "readings", api.ChannelSpec{})
	check(err)
	_, err = leat.PublishBatch(ctx, "readings", client.Batch{Messages: []api.Message{
		{Payload: []byte(`18`)}, {Payload: []byte(`"warm"`)}, {Payload: []byte(`21`)},
	}})
	check(err)

	running, stop := context.WithCancel(ctx)
	defer stop()
	var stored []int
	store := func(_ context.Context, batch []api.Delivery) error {
		results := make(client.BatchError, len(batch)) // nil acks a message
		for i, d := range batch {
			var degrees int
			if err := client.Decode(d.Content, &degrees); err != nil {
				results[i] = client.DeadLetter(err)
				continue
			}
			stored = append(stored, degrees)
		}
		if len(stored) == 2 {
			stop()
		}
		return results
	}
	check(leat.ConsumeBatches(running, "readings", client.ConsumeConfig{MaxBatch: 50}, store))

	queue, err := leat.Channel(ctx, "readings")
	check(err)
	fmt.Println(stored, "stored,", queue.Counts.Dead, "dead letter")
	// Output: [18 21] stored, 1 dead letter
}

// In a FIFO queue, a dead letter opens the circuit of its key, which holds the key's later messages. Closing the circuit
// recovers them all, in order.
func ExampleClient_CloseCircuit() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "parcels", api.ChannelSpec{Mode: "fifo"})
	check(err)
	for _, step := range []string{"pack", "ship"} {
		_, err := leat.PublishValue(ctx, "parcels", "parcel-7", step)
		check(err)
	}

	faulty := func(_ context.Context, _ api.Delivery, step string) error {
		fmt.Println("cannot", step)
		return errors.Join(client.DeadLetter(errors.New("out of boxes")), client.ErrStop)
	}
	check(leat.Consume(ctx, "parcels", client.ConsumeConfig{}, client.Typed(faulty)))

	_, err = leat.CloseCircuit(ctx, "parcels", "parcel-7", api.CloseCircuitRequest{})
	check(err)
	fixed := func(_ context.Context, _ api.Delivery, step string) error {
		fmt.Println(step)
		if step == "ship" {
			return client.ErrStop
		}
		return nil
	}
	check(leat.Consume(ctx, "parcels", client.ConsumeConfig{}, client.Typed(fixed)))
	// Output:
	// cannot pack
	// pack
	// ship
}
