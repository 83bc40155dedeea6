package access

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

// No request can meet a connection that has gone silent since an earlier one.
func TestIssuerConnectionsAreUsedOnce(t *testing.T) {
	t.Parallel()
	requests := make(chan *http.Request, 2)
	issuer := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { requests <- r }))
	issuer.EnableHTTP2 = true
	issuer.StartTLS()
	defer issuer.Close()
	chosen, err := Issuer{}.transport()
	require.NoError(t, err)
	transport, ok := chosen.(singleUseTransport)
	require.True(t, ok)
	transport.next = issuer.Client().Transport // like the default, but it trusts the test's certificate

	for range 2 {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, issuer.URL, nil)
		require.NoError(t, err)
		response, err := transport.RoundTrip(request)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, 2, response.ProtoMajor)
	}
	first, second := <-requests, <-requests
	require.NotEqual(t, first.RemoteAddr, second.RemoteAddr)
}
