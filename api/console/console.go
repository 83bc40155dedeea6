// Package console has the pages that a broker shows to people. They are a client of the public HTTP API, and
// have no route of their own.
//
// The source is TypeScript, in src. The built pages are in dist, so that Go alone builds Leat; make console makes
// them anew, and CI checks that they fit the source.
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

// policy lets the pages load nothing from other sites, and run no script but their own.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// Wants reports whether a browser opens a page, or a file that belongs to the pages.
func Wants(r *http.Request) bool {
	if r.Method != http.MethodGet && r.Method != http.MethodHead || strings.HasPrefix(r.URL.Path, "/v1/") {
		return false
	}
	return strings.HasPrefix(r.URL.Path, "/assets/") || strings.Contains(r.Header.Get("Accept"), "text/html")
}

// Handler serves the pages. One file is behind the addresses of all pages: its script reads the address.
func Handler() http.Handler {
	page, err := dist.ReadFile("dist/index.html")
	if err != nil {
		panic(err) // the name is constant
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
			header.Set("Cache-Control", "public, max-age=31536000, immutable") // a new file gets a new name
			http.ServeFileFS(w, r, dist, name)
			return
		}
		header.Set("Cache-Control", "no-cache")
		http.ServeContent(w, r, "index.html", time.Time{}, bytes.NewReader(page))
	}))
}
