package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// interruptAt runs a command behind a proxy, and interrupts it instead of passing on its nth request for a path with this ending.
func interruptAt(t *testing.T, broker *clitest.Process, n int32, ending, input string, args ...string) string {
	t.Helper()
	return interruptRequest(t, broker, n, ending, false, input, args...)
}

// interruptRequest is interruptAt, but can pass that request on too, and drop only its response.
func interruptRequest(t *testing.T, broker *clitest.Process, n int32, ending string, passOn bool, input string, args ...string) string {
	t.Helper()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	target, err := url.Parse(broker.URL)
	require.NoError(t, err)
	forward := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }}
	var seen atomic.Int32
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, ending) || seen.Add(1) < n {
			forward.ServeHTTP(w, r)
			return
		}
		if passOn {
			forward.ServeHTTP(httptest.NewRecorder(), r)
		}
		_, _ = io.Copy(io.Discard, r.Body)
		interrupt()
		<-r.Context().Done()
	}))
	defer proxy.Close()
	got := command(ctx, input, append(args, "--url", proxy.URL)...)
	require.Equal(t, exitInterrupted, got.Code, got.Errs)
	return got.Errs
}

func TestInterruptedImports(t *testing.T) {
	t.Parallel()
	var brokers [2]*clitest.Process
	for i := range brokers {
		_, database := dbtest.NewURL(t)
		brokers[i] = clitest.Serve(t, "--database-url", database, "--projections=false")
		brokers[i].Leat("channel", "declare", "accounts", "--kind", "stream")
	}
	old, fresh := brokers[0], brokers[1]

	said := interruptAt(t, old, 2, "/messages", strings.Repeat("1\n", 1500), "publish", "accounts", "--lines")
	require.Equal(t, "leat: interrupted: 1000 messages published\n  the batch in flight may be stored too: lines 1001 to 1500\n"+
		"  go on with the input from line 1001, as in tail -n +1001 FILE; or from line 1501, if the channel has that batch\n", said)
	old.Leat("publish", "accounts", "2")
	old.Leat("publish", "accounts", "3", "--header", publishedAtHeader+"=long ago")

	archive := filepath.Join(t.TempDir(), "moving")
	old.Leat("archive", "--to", archive)
	move := []string{"republish", "start", "accounts", "accounts", "--archive", archive}
	said = interruptAt(t, fresh, 2, "/messages", "", move...)
	require.Contains(t, said, "1000 messages republished\n  the batch in flight may be stored too: 2 messages")
	field := func(p *clitest.Process, args ...string) string { return p.Exits(exitOK, "", args...).Out }
	require.Equal(t, "2\n", field(fresh, slices.Concat(move, advisedFlags(t, fresh, said), []string{"--field", "messages"})...))

	// A moved message has the time of its first publish.
	happened := field(old, "peek", "accounts", "--from", "1000", "--limit", "1", "--field", "publishedAt")
	require.Equal(t, happened+"long ago\n", field(fresh, "peek", "accounts", "--from", "1000", "--field", "headers."+publishedAtHeader))
}

// advisedFlags follows the advice of an interrupted republish into a stream, and returns the flags with which to go on.
func advisedFlags(t *testing.T, broker *clitest.Process, said string) []string {
	t.Helper()
	check := regexp.MustCompile(`then run leat (.*)`).FindStringSubmatch(said)
	require.NotNil(t, check, said)
	end := strings.TrimSpace(broker.Exits(exitOK, "", strings.Fields(check[1])...).Out)
	flags := regexp.MustCompile(`if it prints ` + end + `, go on with (.*)`).FindStringSubmatch(said)
	require.NotNil(t, flags, "the stream ends at %s: %s", end, said)
	return strings.Fields(flags[1])
}

// The source's messages are one batch of copies, so each interruption falls within an event.
func TestInterruptedMoveRepeatsNothing(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--projections=false")
	for _, stream := range []string{"first", "linked", "moved"} {
		broker.Leat("channel", "declare", stream, "--kind", "stream")
	}
	broker.Leat("channel", "declare", "jobs")
	clitest.InDatabase(t, database, `select leat.declare_link('first', 'linked')`)
	const payloads = "1\n2\n3\n4\n5\n6\n"
	broker.Exits(exitOK, payloads, "publish", "first", "--lines")
	broker.Leat("publish", "moved", "0")
	archive := filepath.Join(t.TempDir(), "moving")
	broker.Leat("archive", "--to", archive)

	move := []string{"republish", "start", "linked", "moved", "--archive", archive, "--rate", "19"} // batches of one message
	var flags []string
	for _, stop := range []struct {
		request int32
		stored  bool
	}{{1, false}, {1, true}, {2, false}, {2, true}} {
		flags = advisedFlags(t, broker, interruptRequest(t, broker, stop.request, "/messages", stop.stored, "", slices.Concat(move, flags)...))
	}
	broker.Leat(slices.Concat(move, flags)...)
	require.Equal(t, "0\n"+payloads, broker.Exits(exitOK, "", "peek", "moved", "--from", "0", "--field", "payload").Out)

	said := interruptAt(t, broker, 1, "/messages", "", "republish", "start", "linked", "jobs", "--archive", archive)
	require.Contains(t, said, "--from-offset 0, which repeats the last batch if it was stored")
}

func TestInterruptedReadsCountTheirPages(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--projections=false")
	broker.Leat("channel", "declare", "jobs")
	broker.Exits(exitOK, strings.Repeat("1\n", 1001), "publish", "jobs", "--lines")
	require.Contains(t, interruptAt(t, broker, 2, "/messages", "", "peek", "jobs", "-o", "csv"), "the export is incomplete, with 1000 rows\n")

	pages := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"messages":7,"matched":7,"nextCursor":"more"}`)
	}))
	defer pages.Close()
	require.Contains(t, interruptAt(t, &clitest.Process{URL: pages.URL}, 3, "", "", "reconcile", "q", "r"), "incomplete, after 14 messages\n")
}

func TestInterruptedRestore(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--projections=false")
	broker.Leat("channel", "declare", "jobs")
	dir := t.TempDir()
	broker.Leat("archive", "--to", filepath.Join(dir, "archive"))
	_, empty := dbtest.NewURL(t)
	restore := []string{"restore", "--archive", filepath.Join(dir, "archive"), "--database-url", empty, "--new-token-file", filepath.Join(dir, "token")}

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	errs := &interruptingWriter{}
	errs.interrupt = func() {
		if strings.Contains(errs.String(), "loading: ") {
			interrupt()
		}
	}
	require.Equal(t, exitInterrupted, Run(ctx, restore, nil, io.Discard, errs), errs)
	require.Regexp(t, `with [1-9]\d* of \d+ events loaded\n.*\n  run the command again`, errs.String())
	again := command(t.Context(), "", restore...)
	require.Equal(t, exitOK, again.Code, again.Errs)
}

// signalingReader is an input that stays open, and calls a function when it is first read.
type signalingReader struct {
	onRead func()
	closed <-chan struct{}
}

func (r signalingReader) Read([]byte) (int, error) {
	r.onRead()
	<-r.closed
	return 0, io.EOF
}

func TestInterruptionWhileWaitingForInput(t *testing.T) {
	t.Parallel()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	broker := httptest.NewServer(http.NotFoundHandler())
	defer broker.Close()
	var errs bytes.Buffer
	code := Run(ctx, []string{"publish", "accounts", "--ndjson", "--url", broker.URL}, signalingReader{interrupt, t.Context().Done()}, io.Discard, &errs)
	require.Equal(t, exitInterrupted, code)
	require.Contains(t, errs.String(), "0 messages published\n  no batch was in flight\n  go on with the input from line 1,")
}

// interruptingWriter interrupts a command as soon as it prints something.
type interruptingWriter struct {
	bytes.Buffer

	interrupt func()
}

func (w *interruptingWriter) Write(text []byte) (int, error) {
	defer w.interrupt()
	return w.Buffer.Write(text)
}

// An interruption is reported even if the broker has not reported any progress yet.
func TestInterruptedChanges(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"dead-letters recover q --all":     "0 messages recovered\n  " + batchInFlight + "\n  run the command again",
		"dead-letters purge q --all --yes": "0 messages removed\n  " + batchInFlight,
		"retry q":                          "0 messages made due\n  " + batchInFlight,
		"circuit close q --all --recover":  "0 circuits closed; 0 messages recovered\n  " + batchInFlight,
		"erase --key ann --yes":            "0 messages erased\n  " + batchInFlight,
		"republish start q r":              "leat republish list",
		"purge q --yes":                    "are removed or none",
		"cancel q --key ann":               "are cancelled or none",
		"peek q -o csv":                    "the export is incomplete",
		"find --key ann":                   "the search is incomplete",
		"reconcile q r":                    "the comparison is incomplete",
	} {
		require.Contains(t, interruptAt(t, &clitest.Process{}, 1, "", "", strings.Fields(line)...), want, line)
	}
}

func TestInterruptedLog(t *testing.T) {
	t.Parallel()
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/x-ndjson")
		fmt.Fprintln(w, `{"position":7,"at":"2026-03-01T12:00:00Z","kind":"channel.declared"}`)
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}))
	defer broker.Close()
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var errs bytes.Buffer
	require.Equal(t, exitInterrupted, Run(ctx, []string{"log", "--url", broker.URL}, nil, &interruptingWriter{interrupt: interrupt}, &errs))
	require.Equal(t, "leat: interrupted: 1 event printed\n  go on with --from 8\n", errs.String())
}
