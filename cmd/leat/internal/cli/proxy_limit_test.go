package cli

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProxyLimitIsNamed(t *testing.T) {
	t.Parallel()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<html>too large</html>", http.StatusRequestEntityTooLarge)
	}))
	defer proxy.Close()
	for _, args := range [][]string{
		{"publish", "orders", "-"}, {"publish", "orders", "--lines"}, {"publish", "orders", "--ndjson"}, {"transact", "-"}, {"config", "apply", "-"},
	} {
		got := command(t.Context(), "{}", append(args, "--url", proxy.URL)...)
		require.NotEqual(t, exitOK, got.Code, args)
		require.Contains(t, got.Errs, "size limit of a proxy", args)
	}
}
