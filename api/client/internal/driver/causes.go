package main

import (
	"context"
	"errors"
	"strings"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// cause tests cause tracking: it publishes from a handler in several ways, each with its own routing key.
func (j *job) cause(ctx context.Context, id domain.MessageID) error {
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
		failure(publisher.Publish(ctx, effect("publish"))),
		failure(j.leat.Append(ctx, out, effect("append").RoutingKey, 0, effect("append"))),
		failure(j.leat.Transact(ctx, api.Transaction{Publish: []api.TransactionPublish{part}})),
		failure(j.leat.Publish(ctx, out, named)),
		failure(j.leat.Publish(client.WithCauses(ctx), out, effect("none"))),
		failure(stranger.Publish(ctx, out, effect("stranger"))),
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
	say("flow", fields{"ids": ids})
	return err
}

func failure[T any](_ T, err error) error { return err }
