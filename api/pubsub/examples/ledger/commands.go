package main

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/components/cqrs"
	"github.com/ThreeDotsLabs/watermill/message"

	"leat/api"
	"leat/api/client"
	"leat/api/pubsub"
)

const commandQueue = "ledger-commands"

// Book is the command to deposit an amount, or to withdraw it if it is negative.
type Book struct {
	ID      string
	Account string
	Amount  int64
}

// accountEvent is the event of an account.
type accountEvent struct {
	Command  string `json:"command"`
	Amount   int64  `json:"amount"`
	Declined bool   `json:"declined,omitempty"`
}

// handle loads the account, decides and appends. If another handler was faster, Update starts over.
func handle(ctx context.Context, leat *client.Client, command *Book) error {
	_, err := leat.Update(ctx, stream, command.Account, func(history api.KeyPage) ([]api.Message, error) {
		var balance int64
		for _, m := range history.Messages {
			var e accountEvent
			if err := json.Unmarshal(m.Payload, &e); err != nil {
				return nil, err
			}
			if e.Command == command.ID { // the queue has redelivered the command
				return nil, nil
			}
			balance += e.Amount
		}
		decided := accountEvent{Command: command.ID, Amount: command.Amount}
		if balance+command.Amount < 0 {
			decided.Amount = 0
			decided.Declined = true
		}
		payload, err := json.Marshal(decided)
		return []api.Message{{Payload: payload}}, err
	})
	return err
}

// newCommandBus connects a command bus to the handler through a queue, which provides retries and dead letters.
func newCommandBus(leat *client.Client) (*cqrs.CommandBus, *message.Router, error) {
	logger := watermill.NopLogger{}
	publisher, err := pubsub.NewPublisher(leat, pubsub.PublisherConfig{}, logger)
	if err != nil {
		return nil, nil, err
	}
	router := message.NewDefaultRouter(logger)
	processor, err := cqrs.NewCommandProcessorWithConfig(router, cqrs.CommandProcessorConfig{
		GenerateSubscribeTopic: func(cqrs.CommandProcessorGenerateSubscribeTopicParams) (string, error) { return commandQueue, nil },
		SubscriberConstructor: func(cqrs.CommandProcessorSubscriberConstructorParams) (message.Subscriber, error) {
			return pubsub.NewSubscriber(leat, pubsub.SubscriberConfig{}, logger)
		},
		Marshaler: cqrs.JSONMarshaler{},
	})
	if err != nil {
		return nil, nil, err
	}
	bus, err := cqrs.NewCommandBusWithConfig(publisher, cqrs.CommandBusConfig{
		GeneratePublishTopic: func(cqrs.CommandBusGeneratePublishTopicParams) (string, error) { return commandQueue, nil },
		Marshaler:            cqrs.JSONMarshaler{},
	})
	book := cqrs.NewCommandHandler("book", func(ctx context.Context, command *Book) error { return handle(ctx, leat, command) })
	return bus, router, errors.Join(err, processor.AddHandlers(book))
}
