package integration_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

func TestNoAutoCauseKeepsNamedCauses(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	for _, queue := range []string{"in", "out"} {
		_, err := leat.DeclareChannel(t.Context(), queue, api.ChannelSpec{})
		require.NoError(t, err)
	}
	one := api.Message{Payload: []byte("1")}
	order, err := leat.Publish(t.Context(), "in", one)
	require.NoError(t, err)
	part := api.TransactionPublish{Channel: "out", PublishRequest: api.PublishRequest{Messages: []api.Message{one}}}
	require.NoError(t, leat.Consume(t.Context(), "in", client.ConsumeConfig{}, func(ctx context.Context, _ api.Delivery) error {
		for _, ctx := range []context.Context{ctx, client.WithCauses(ctx, order.MessageID)} {
			_, err := leat.Transact(ctx, api.Transaction{NoAutoCause: true, Publish: []api.TransactionPublish{part}})
			assert.NoError(t, err)
		}
		return client.ErrStop
	}))
	effects, err := leat.Poll(t.Context(), "out", api.PollRequest{Max: 2})
	require.NoError(t, err)
	require.Len(t, effects, 2)
	require.Empty(t, effects[0].CausedBy)
	require.Equal(t, []domain.MessageID{order.MessageID}, effects[1].CausedBy)
}
