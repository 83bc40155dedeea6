package console

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

// File names stay the same in every release, and yet a browser gets the new files after an upgrade, and never a mixture.
func TestBrowserGetsTheNewConsoleAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	release := func(lazyScript string) http.Handler {
		return handler(fstest.MapFS{
			"dist/index.html":      {Data: []byte(`<script src="./assets/index.js"></script>`)},
			"dist/assets/index.js": {Data: []byte(`import("./lazy.js")`)},
			"dist/assets/lazy.js":  {Data: []byte(lazyScript)},
		})
	}
	get := func(broker http.Handler, path, cached string) *httptest.ResponseRecorder {
		r, w := httptest.NewRequest(http.MethodGet, path, http.NoBody), httptest.NewRecorder()
		r.Header.Set("If-None-Match", cached)
		broker.ServeHTTP(w, r)
		return w
	}
	lazyURL := func(page *httptest.ResponseRecorder) string {
		entry := regexp.MustCompile(`/assets/[^"]+`).FindString(page.Body.String())
		return strings.Replace(entry, "index.js", "lazy.js", 1)
	}
	old, upgraded := release("old"), release("new")

	oldPage := get(old, "/channels/orders", "")
	require.Equal(t, "no-cache", oldPage.Header().Get("Cache-Control"))
	require.Equal(t, "old", get(old, lazyURL(oldPage), "").Body.String())
	cached := oldPage.Header().Get("ETag")
	require.Equal(t, http.StatusNotModified, get(release("old"), "/", cached).Code, "brokers of one release agree")

	newPage := get(upgraded, "/channels/orders", cached)
	require.Equal(t, http.StatusOK, newPage.Code)
	require.Equal(t, "new", get(upgraded, lazyURL(newPage), "").Body.String())
	require.Equal(t, http.StatusNotFound, get(upgraded, lazyURL(oldPage), "").Code, "a tab from before the upgrade")
}
