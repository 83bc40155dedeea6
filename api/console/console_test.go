package console_test

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api/console"
)

// Browsers get the console at every path outside the API, along with its assets. Other clients do not.
func TestHandler(t *testing.T) {
	t.Parallel()
	get := func(path, accept string) *httptest.ResponseRecorder {
		r := httptest.NewRequest(http.MethodGet, path, http.NoBody)
		r.Header.Set("Accept", accept)
		if !console.Wants(r) {
			return nil
		}
		w := httptest.NewRecorder()
		console.Handler().ServeHTTP(w, r)
		return w
	}
	const browser = "text/html,application/xhtml+xml,*/*;q=0.8"
	for _, path := range []string{"/", "/channels/orders", "/index.html"} {
		page := get(path, browser)
		require.Equal(t, http.StatusOK, page.Code, path)
		require.Contains(t, page.Header().Get("Content-Security-Policy"), "default-src 'none'")
		names := regexp.MustCompile(`"(/assets/[^"]+)"`).FindAllStringSubmatch(page.Body.String(), -1)
		require.NotEmpty(t, names)
		for _, name := range names {
			require.Equal(t, http.StatusOK, get(name[1], "*/*").Code, name[1])
		}
	}
	require.Equal(t, http.StatusNotFound, get("/assets/of-another-version.js", "*/*").Code)
	require.Nil(t, get("/", "*/*"))
	require.Nil(t, get("/v1/channels", browser))
}
