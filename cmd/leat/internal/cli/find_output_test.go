package cli

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// failingAfterOnePage returns the URL of a proxy that refuses all searches but the first, as a broker does that is stopping.
func failingAfterOnePage(t *testing.T, broker *clitest.Process) string {
	t.Helper()
	target, err := url.Parse(broker.URL)
	require.NoError(t, err)
	forward := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }}
	var searches atomic.Int32
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/find" && searches.Add(1) > 1 {
			http.Error(w, "the broker is gone", http.StatusInternalServerError)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

func TestExportOfSeveralPages(t *testing.T) {
	t.Parallel()
	broker := clitest.Serve(t, "--database-url", dbtest.URL(dbtest.New(t)), "--projections=false")
	broker.Leat("channel", "declare", "orders")
	broker.Exits(exitOK, strings.Repeat(`{"a": "<b>"}`+"\n", 1010), "publish", "orders", "--lines")
	export := []string{"find", "orders", "--all", "--full", "--since", "1h"}
	with := func(flags ...string) []string { return slices.Concat(export, flags) }

	text := broker.Exits(exitOK, "", with("-o", "json")...).Out
	whole := clitest.Decode[api.Found](t, []byte(text))
	require.Len(t, whole.Messages, 1010)
	require.True(t, whole.Complete)
	atOnce, err := api.Marshal(whole)
	require.NoError(t, err)
	require.Equal(t, string(atOnce)+"\n", text)
	require.Len(t, strings.Fields(broker.Exits(exitOK, "", with("--field", "messageId")...).Out), 1010)
	require.Equal(t, "true\n", broker.Exits(exitOK, "", with("--field", "complete")...).Out)

	fail := func(flags ...string) clitest.Result {
		got := command(t.Context(), "", with(append(flags, "--url", failingAfterOnePage(t, broker))...)...)
		require.NotZero(t, got.Code)
		return got
	}
	cut := fail("-o", "json")
	require.False(t, json.Valid([]byte(cut.Out)), "it must not look complete")
	require.Contains(t, cut.Errs, "add ]} to read its 1000 messages")
	begun := clitest.Decode[api.Found](t, []byte(cut.Out+"]}"))
	advice := regexp.MustCompile(`--to \d+|--since \S+`).FindAllString(cut.Errs, -1)
	require.Len(t, advice, 2, cut.Errs)
	rest := broker.Exits(exitOK, "", strings.Fields("find orders --all --full -o json "+strings.Join(advice, " "))...).Out
	require.Equal(t, whole.Messages, append(begun.Messages, clitest.Decode[api.Found](t, []byte(rest)).Messages...))

	require.Contains(t, fail("-o", "table").Errs, advice[0])
	require.Regexp(t, `"INCOMPLETE: searched positions .*`+advice[0], fail("-o", "csv").Out)
	require.Empty(t, fail("--field", "messageId").Out, "lines cannot show that they are cut short")

	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	defer writer.Close()
	require.NoError(t, reader.Close())
	var errs strings.Builder
	require.Equal(t, exitClosedPipe, Run(t.Context(), with("-o", "csv", "--url", broker.URL), nil, writer, &errs))
	require.Empty(t, errs.String())
}

func TestSpoolNeedsNoTemporaryFile(t *testing.T) {
	t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "absent"))
	var s spool
	defer s.close()
	text := bytes.Repeat([]byte("1\n"), maxSpoolMemoryBytes)
	require.NoError(t, s.write(text))
	read, err := io.ReadAll(s.reader())
	require.NoError(t, err)
	require.Equal(t, text, read)
}
