package client_test

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/leattest"
)

func requireRoundTrip[T any](t *testing.T, value T) {
	t.Helper()
	var got T
	handle := client.Typed(func(_ context.Context, _ api.Delivery, payload T) error {
		got = payload
		return client.ErrStop
	})
	require.ErrorIs(t, handle(t.Context(), leattest.Delivery(t, value)), client.ErrStop)
	require.Equal(t, value, got)
}

func TestTypedPayloadsOfEachKind(t *testing.T) {
	t.Parallel()
	requireRoundTrip(t, &struct{ Total int64 }{math.MaxInt64})
	requireRoundTrip(t, `"quoted" é`)
	requireRoundTrip(t, []byte{0, 0xff})
	requireRoundTrip(t, map[string][]int{"a": {1}})
}

// validated is a payload whose UnmarshalJSON returns the error that its text names.
type validated struct{}

func (*validated) UnmarshalJSON(data []byte) error {
	return map[string]error{
		`"invalid"`: errors.New("no total"),
		`"retry"`:   client.RetryAfter(time.Minute, errors.New("the schema is unavailable")),
		`"snooze"`:  client.Snooze(time.Minute),
	}[string(data)]
}

func TestTypedKeepsTheDecisionOfUnmarshalJSON(t *testing.T) {
	t.Parallel()
	handle := client.Typed(func(context.Context, api.Delivery, validated) error { return nil })
	for payload, action := range map[string]string{"invalid": "deadLetter", "retry": "retry", "snooze": ""} {
		var nack *client.NackError
		require.ErrorAs(t, handle(t.Context(), leattest.Delivery(t, payload)), &nack)
		require.Equal(t, action, nack.Action, payload)
		require.Equal(t, payload == "snooze", errors.Is(nack, client.ErrRelease), payload)
	}
}
