package system

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/migrations/dbtest"
)

// gate is a proxy for a broker. It can hold a request or its response.
type gate struct {
	*testing.T
	url string

	mu      sync.Mutex
	path    string        // path of the request to hold; "" means none
	after   int           // response bytes to pass before holding; negative holds the request itself
	reached chan struct{} // closed when the request is held
	free    chan bool     // whether the request may continue
}

func newGate(t *testing.T, broker string) *gate {
	t.Helper()
	target, err := url.Parse(broker)
	require.NoError(t, err)
	g := &gate{T: t}
	proxy := &httputil.ReverseProxy{
		Rewrite:       func(r *httputil.ProxyRequest) { r.SetURL(target) },
		FlushInterval: -1,
		ErrorLog:      log.New(io.Discard, "", 0), // the test breaks responses on purpose
		ErrorHandler:  func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
		ModifyResponse: func(r *http.Response) error {
			if after, ok := g.holds(r.Request.URL); ok && after >= 0 {
				r.Body = &heldBody{ReadCloser: r.Body, gate: g, left: after}
			}
			return nil
		},
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if after, ok := g.holds(r.URL); ok && after < 0 && !g.wait() {
			w.WriteHeader(http.StatusBadGateway) // the broker has stopped
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	g.url = server.URL
	return g
}

// holds reports whether the proxy should stall a request. Requests filtered by event kind always pass, because leat
// archive uses them to look up log hashes and erasures while no archive file is open.
func (g *gate) holds(u *url.URL) (after int, ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.after, u.Path == g.path && !u.Query().Has("kind")
}

// hold makes the gate hold the next request with this path.
func (g *gate) hold(path string, after int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.path, g.after, g.reached, g.free = path, after, make(chan struct{}), make(chan bool, 1)
}

// release lets the stalled request continue (true) or aborts it (false). Later requests are not stalled.
func (g *gate) release(on bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.path = ""
	g.free <- on
}

// wait blocks until the test calls release, and reports whether the stalled request may continue. It must be called
// exactly once per call of hold.
func (g *gate) wait() bool {
	g.mu.Lock()
	reached, free := g.reached, g.free
	g.mu.Unlock()
	close(reached)
	return <-free
}

// heldBody holds a response after some bytes.
type heldBody struct {
	io.ReadCloser
	gate *gate
	left int
}

func (b *heldBody) Read(p []byte) (int, error) {
	if b.left == 0 {
		b.left = -1
		if !b.gate.wait() {
			return 0, io.ErrUnexpectedEOF
		}
	}
	if b.left > 0 {
		p = p[:min(len(p), b.left)]
	}
	n, err := b.ReadCloser.Read(p)
	if b.left > 0 {
		b.left -= n
	}
	return n, err
}

// archiving is a test fixture that repeatedly runs and kills leat archive on one directory.
type archiving struct {
	*testing.T
	broker *process
	gate   *gate
	dir    string
	format string
}

// start runs leat archive in a process of its own.
func (a *archiving) start() *exec.Cmd {
	a.Helper()
	cmd := exec.CommandContext(context.WithoutCancel(a.Context()), clitest.Program(a.T), "archive", "--to", a.dir, "--format", a.format)
	cmd.Env = clitest.Environ("LEAT_URL=" + a.gate.url)
	require.NoError(a, cmd.Start())
	return cmd
}

// kill starts leat archive, stalls one of its requests to path, and kills it. If later is positive, the process first
// continues for that long. It returns the files left behind.
func (a *archiving) kill(path string, after int, later time.Duration) (files []string) {
	a.Helper()
	a.gate.hold(path, after)
	running := a.start()
	select {
	case <-a.gate.reached:
	case <-time.After(4 * timeout): // compression is slow under the race detector
		a.Error("it does not come so far")
	}
	if later > 0 { // let the run continue for a while before the kill
		a.gate.release(true)
		pauseFor(a.Context(), later)
	}
	require.NoError(a, running.Process.Kill())
	_ = running.Wait() // the process was killed
	if later == 0 {
		a.gate.release(false)
	}
	entries, err := os.ReadDir(a.dir)
	if err != nil {
		require.ErrorIs(a, err, os.ErrNotExist)
	}
	for _, entry := range entries {
		files = append(files, entry.Name())
	}
	a.whole()
	// The next run has more events to archive.
	a.broker.Leat("publish", "orders", fmt.Sprint(rand.Int64()))
	return files
}

// whole compares the archive with the log. The archive may still be empty.
func (a *archiving) whole() (m archive.Manifest) {
	a.Helper()
	m, err := archivetest.Manifest(a.dir)
	require.NoError(a, err)
	if len(m.Files) == 0 {
		return m
	}
	last := m.Files[len(m.Files)-1].To.String()
	if a.broker.Leat("log", "--to", last) != a.broker.Leat("log", "--archive", a.dir) { // the texts are too long for an error message
		a.Fatal("the archive is not the log")
	}
	return m
}

// G2: leat archive is killed in the middle of a file, between a file and its entry in the
// log, and at random moments. The archive is valid each time, and the next run continues.
func TestG2ArchiveKilled(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database, "--projections=false")
	broker.Leat("channel", "declare", "orders")
	noise := rand.NewChaCha8([32]byte{})
	var lines bytes.Buffer
	for range 600 {
		payload := make([]byte, 3000)
		_, _ = noise.Read(payload) // never returns an error
		fmt.Fprintf(&lines, "{\"payload\":\"%x\"}\n", payload)
	}
	broker.Exits(exitOK, lines.String(), "publish", "orders", "--ndjson")
	for _, format := range []string{"ndjson", "parquet"} {
		a := &archiving{T: t, broker: broker, gate: newGate(t, broker.URL), dir: filepath.Join(t.TempDir(), format), format: format}
		for range 4 {
			files := strings.Join(a.kill("/v1/events", random.IntN(lines.Len()), 0), " ")
			require.Regexp(t, `^events-\S+\.tmp manifest\.json$`, files) // temporary files of earlier runs were removed
		}
		files := a.kill("/v1/log/archived", -1, 0)
		require.Len(t, files, 5, "a file, its index, its filter, its tree, and a manifest that has them")
		require.NotContains(t, broker.Leat("log", "--kind", "log.archived"), files[0])
		for range 3 {
			a.kill("/v1/log/seal", -1, rand.N(100*time.Millisecond))
		}
		broker.Leat("archive", "--to", a.dir)
		m := a.whole()
		notes := broker.Leat("log", "--kind", "log.archived")
		known := []string{"manifest.json"}
		for _, f := range m.Files {
			known = append(known, f.Name, f.Name+".tree", f.Name+".index", f.Name+".filter")
			require.Equal(t, 1, strings.Count(notes, f.SHA256.String()), "each file is noted once")
		}
		entries, err := os.ReadDir(a.dir)
		require.NoError(t, err)
		for _, entry := range entries {
			require.True(t, slices.Contains(known, entry.Name()) || archivetest.IsSharedIndex(entry.Name()), entry.Name())
		}
		require.Contains(t, broker.Leat("verify", "--chain"), "the log matches its seals")
	}
}
