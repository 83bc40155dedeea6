// Package console serves the web console. The console is a client of the public HTTP API, and has no API routes of its
// own.
//
// The TypeScript source is in src. The build output is committed in dist, so that Go alone can build Leat. make console
// rebuilds it, and CI checks that it matches the source.
package console

import (
	"bytes"
	"embed"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/klauspost/compress/gzhttp"
)

//go:embed dist
var dist embed.FS

// policy is the Content-Security-Policy: no cross-origin resources, and only the console's own scripts.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// Wants reports whether a request is a browser navigation or asks for an asset of the console.
func Wants(r *http.Request) bool {
	if r.Method != http.MethodGet && r.Method != http.MethodHead || strings.HasPrefix(r.URL.Path, "/v1/") {
		return false
	}
	return strings.HasPrefix(r.URL.Path, "/assets/") || strings.Contains(r.Header.Get("Accept"), "text/html")
}

// Handler serves the console as a single-page application: every page URL gets the same HTML, and routing happens in
// the browser.
func Handler() http.Handler {
	page, err := dist.ReadFile("dist/index.html")
	if err != nil {
		panic(err) // cannot fail: the name is a constant
	}
	return gzhttp.GzipHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		header.Set("Content-Security-Policy", policy)
		header.Set("Referrer-Policy", "same-origin")
		header.Set("X-Content-Type-Options", "nosniff")
		if strings.HasPrefix(r.URL.Path, "/assets/") {
			name := "dist" + r.URL.Path
			if _, err := fs.Stat(dist, name); err != nil {
				http.Error(w, "The console was updated. Reload the page.", http.StatusNotFound)
				return
			}
			header.Set("Cache-Control", "public, max-age=31536000, immutable") // asset names change with their content
			http.ServeFileFS(w, r, dist, name)
			return
		}
		header.Set("Cache-Control", "no-cache")
		http.ServeContent(w, r, "index.html", time.Time{}, bytes.NewReader(page))
	}))
}
