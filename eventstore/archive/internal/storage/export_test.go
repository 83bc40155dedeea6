package storage

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

// BucketOn returns a bucket whose requests go to a transport instead of the network.
func BucketOn(t *testing.T, transport http.RoundTripper) Store {
	t.Helper()
	newMock(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "k")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "s")
	t.Setenv("AWS_REGION", defaultRegion)
	client, err := newClient("logs", transport)
	require.NoError(t, err)
	bucket := &s3Store{ctx: t.Context(), name: "logs", s3Server: &s3Server{transport: transport}}
	bucket.current.Store(client)
	return bucket
}
