package client_test

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api/client"
)

// headerRecorder keeps the Authorization header of the last request, and sends nothing.
type headerRecorder struct{ authorization string }

func (r *headerRecorder) RoundTrip(request *http.Request) (*http.Response, error) {
	r.authorization = request.Header.Get("Authorization")
	return nil, errors.New("not sent")
}

// A sidecar writes the token file only when its identity provider has responded.
func TestAReaderWaitsForALateTokenFile(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "token")
	synctest.Test(t, func(t *testing.T) {
		var sent headerRecorder
		c, err := client.New("http://leat.invalid", client.Options{TokenFile: file, HTTP: &http.Client{Transport: &sent}})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		handle := func(context.Context, client.Message) error { return nil }
		require.ErrorIs(t, c.Subscribe(ctx, "s", client.SubscribeConfig{FailFast: true}, handle), fs.ErrNotExist)

		began := time.Now()
		require.NoError(t, c.Subscribe(ctx, "s", client.SubscribeConfig{OnLost: func(error, time.Duration) {
			if sent.authorization != "" {
				stop()
			} else if time.Since(began) > time.Minute {
				require.NoError(t, os.WriteFile(file, []byte("late"), 0o600))
			}
		}}, handle))
		require.Equal(t, "Bearer late", sent.authorization)
	})
}
