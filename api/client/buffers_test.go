package client_test

import (
	"context"
	"io"
	"net/http"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

func TestPublishAsyncCopiesItsMessage(t *testing.T) {
	t.Parallel()
	newMessage := func() api.Message {
		return api.Message{
			Payload: []byte("1"), PayloadBase64: []byte("2"), Headers: []byte(`{"n":3}`), CausedBy: []domain.MessageID{4},
			DeliverAt: new(time.Unix(5, 0).UTC()), ExpiresAt: new(time.Unix(6, 0).UTC()), ExpectedVersion: new(int64(7)),
		}
	}
	received := make(chan api.Message)
	server := newPublishServer(t, func(_ http.ResponseWriter, _ int64, body api.PublishRequest) bool {
		received <- body.Messages[0]
		return false
	})
	p := publisher(t, server.URL, client.PublisherConfig{Flights: 1, BatchMessages: 1, NoDedupIDs: true})
	p.PublishAsync(t.Context(), message(0)) // the next message waits behind this one
	m := newMessage()
	p.PublishAsync(t.Context(), m)

	// Reflection makes this test notice a new field that needs a copy.
	for field, value := range reflect.ValueOf(m).Fields() {
		if kind := value.Kind(); kind != reflect.Slice && kind != reflect.Map && kind != reflect.Pointer {
			continue
		}
		switch {
		case value.IsNil():
			t.Errorf("the test does not set %s", field.Name)
		case value.Kind() == reflect.Pointer:
			value.Elem().SetZero()
		default:
			value.Clear()
		}
	}
	copy(m.Payload, "9") // valid JSON again, so that a shared message is still sent
	copy(m.Headers, `{"n":9}`)
	<-received
	require.Equal(t, newMessage(), <-received)
}

// lateReader gives up a request before it has read the body, as the contract of http.RoundTripper allows.
type lateReader struct{ body io.Reader }

func (l *lateReader) RoundTrip(r *http.Request) (*http.Response, error) {
	l.body = r.Body
	return nil, context.Canceled
}

func TestCancelledCallsKeepNoBuffer(t *testing.T) {
	t.Parallel()
	transport := &lateReader{}
	c, err := client.New("http://broker.invalid", client.Options{HTTP: &http.Client{Transport: transport}})
	require.NoError(t, err)
	for name, call := range map[string]func([]byte) (any, error){
		"raw":   func(b []byte) (any, error) { return c.PublishRaw(t.Context(), "q", b, "", nil, nil) },
		"lines": func(b []byte) (any, error) { return c.PublishBatch(t.Context(), "q", client.Batch{Lines: b}) },
		"configuration": func(b []byte) (any, error) {
			return c.ApplyConfiguration(t.Context(), b, client.ConfigurationOptions{})
		},
	} {
		buffer := []byte("given")
		_, err := call(buffer)
		require.ErrorIs(t, err, context.Canceled)
		copy(buffer, "later")
		sent, err := io.ReadAll(transport.body)
		require.NoError(t, err)
		require.Equal(t, "given", string(sent), name)
	}
}
