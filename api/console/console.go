// Package console serves the web console. The console is a client of the public HTTP API, and has no API routes of its
// own.
//
// The TypeScript source is in src. The build output is committed in dist, so that Go alone can build Leat. make console
// rebuilds it, and CI checks that it matches the source.
//
// This package is not part of Leat's public API, and may change in any release.
package console

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/klauspost/compress/gzhttp"
)

//go:embed dist
var dist embed.FS

// contentSecurityPolicy is the Content-Security-Policy: no cross-origin resources, and only the console's own scripts.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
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
func Handler() http.Handler { return handler(dist) }

// handler serves the assets under /assets/VERSION/, where the version is a digest of all built files. Assets import each
// other by relative URLs, which keep that path. So a browser may cache them for good, and a tab that stays open during an
// upgrade cannot mix the scripts of two versions.
func handler(built fs.FS) http.Handler {
	version, err := digest(built)
	if err != nil {
		panic(err) // cannot fail: the files are embedded
	}
	page, err := fs.ReadFile(built, "dist/index.html")
	if err != nil {
		panic(err) // cannot fail: the name is a constant
	}
	assets := "/assets/" + version + "/"
	page = bytes.ReplaceAll(page, []byte(`"./assets/`), []byte(`"`+assets))
	return gzhttp.GzipHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := w.Header()
		header.Set("Content-Security-Policy", contentSecurityPolicy)
		header.Set("Referrer-Policy", "same-origin")
		header.Set("X-Content-Type-Options", "nosniff")
		header.Set("ETag", `W/"`+version+`"`) // weak, because the response may be compressed
		if !strings.HasPrefix(r.URL.Path, "/assets/") {
			header.Set("Cache-Control", "no-cache")
			http.ServeContent(w, r, "index.html", time.Time{}, bytes.NewReader(page))
			return
		}
		name, current := strings.CutPrefix(r.URL.Path, assets)
		if _, err := fs.Stat(built, "dist/assets/"+name); !current || err != nil {
			http.Error(w, "The console was updated. Reload the page.", http.StatusNotFound)
			return
		}
		header.Set("Cache-Control", "public, max-age=31536000, immutable")
		http.ServeFileFS(w, r, built, "dist/assets/"+name)
	}))
}

// digest returns a short hash of the names and contents of all files.
func digest(files fs.FS) (string, error) {
	hash := sha256.New()
	err := fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(files, name)
		hash.Write(fmt.Appendf(nil, "%s %d\n", name, len(content)))
		hash.Write(content)
		return err
	})
	return hex.EncodeToString(hash.Sum(nil)[:8]), err
}
