package cli

import (
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

// echoBroker responds to leat user show with its own name, and the request's credentials and client name.
func echoBroker(t *testing.T, name string) *httptest.Server {
	t.Helper()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text, _ := api.Marshal(api.Session{User: name + " " + r.Header.Get("Authorization"), Role: r.Header.Get("Leat-Client")})
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(text)
	}))
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	t.Cleanup(s.Close)
	return s
}

// ownContexts gives a test its own file of contexts, and returns a function that runs a command line.
func ownContexts(t *testing.T) (path string, exits func(code int, input, line string) clitest.Result) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "leat", "contexts.json")
	t.Setenv(contextFileVariable, path)
	return path, func(code int, input, line string) clitest.Result {
		t.Helper()
		got := command(t.Context(), input, strings.Fields(line)...)
		require.Equal(t, code, got.Code, "%s: %s", line, got.Errs)
		return got
	}
}

func TestContextPrecedence(t *testing.T) {
	_, exits := ownContexts(t)
	prod, dev := echoBroker(t, "prod"), echoBroker(t, "dev")
	prod.Start()
	dev.Start()
	tokenFile := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(tokenFile, []byte("filed\n"), 0o600))
	exits(exitOK, "secret\n", "context save prod --token-stdin --client ann --use --url "+prod.URL)
	exits(exitOK, "", "context save dev --token-file "+tokenFile+" --url "+dev.URL)

	for _, c := range []struct{ env, flags, want string }{
		{"", "", "prod Bearer secret"},
		{"", "--context dev", "dev Bearer filed"},
		{"LEAT_CONTEXT=dev", "", "dev Bearer filed"},
		{"LEAT_CONTEXT=dev", "--context prod", "prod Bearer secret"},
		{"LEAT_TOKEN=mine", "--context dev", "dev Bearer mine"},
		{"", "--token-file " + tokenFile, "prod Bearer filed"},
		// Saved credentials are not sent to another broker.
		{"", "--url " + dev.URL, "dev "},
		{"LEAT_URL=" + dev.URL, "", "dev "},
		{"LEAT_URL=" + dev.URL, "--context prod", "dev "},
		{"LEAT_URL=" + prod.URL + "/", "--context prod", "prod Bearer secret"},
	} {
		name, value, _ := strings.Cut(c.env, "=")
		if name != "" {
			t.Setenv(name, value)
		}
		got := exits(exitOK, "", "user show --field user "+c.flags)
		require.Equal(t, c.want+"\n", got.Out, "%+v", c)
		require.Equal(t, c.flags == "--context prod" && c.want == "dev ", strings.Contains(got.Errs, "is not used"), "%+v", c)
		if name != "" {
			t.Setenv(name, "")
		}
	}
	require.Equal(t, "ann\n", exits(exitOK, "", "user show --field role").Out)
	require.Equal(t, "bob\n", exits(exitOK, "", "user show --field role --client bob").Out)
	require.Contains(t, exits(exitUsage, "", "user show --context prd").Errs, "the contexts are dev, prod")

	// Saving again changes only what is given.
	exits(exitOK, "rotated", "context save dev --token-stdin")
	exits(exitOK, "", "context use dev")
	require.Equal(t, "dev Bearer rotated\n", exits(exitOK, "", "user show --field user").Out)
	require.Equal(t, "dev\nprod\n:4\n", completions(t, "status --context"))
}

func TestContextFile(t *testing.T) {
	path, exits := ownContexts(t)
	exits(exitNoResult, "", "context show")
	exits(exitUsage, "", "context save a")
	exits(exitUsage, "", "context save a --url leat.example")
	exits(exitUsage, "", "context save a --url https://leat.example --token-stdin")
	require.NoFileExists(t, path)

	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() {
			got := command(t.Context(), "hush", "context", "save", fmt.Sprint("c", i), "--url", "https://ann:hush@leat.example", "--token-stdin", "--use")
			assert.Equal(t, exitOK, got.Code, got.Errs)
		})
	}
	all.Wait()
	require.Equal(t, 8, strings.Count(exits(exitOK, "", "context list --field name").Out, "\n"))
	for _, line := range []string{"context list", "context list -o json", "context show", "context show c1 -o json", "context use c1", "context save c1"} {
		require.NotContains(t, exits(exitOK, "", line).Out, "hush", line)
	}
	for file, mode := range map[string]os.FileMode{path: 0o600, filepath.Dir(path): 0o700} {
		info, err := os.Stat(file)
		require.NoError(t, err)
		require.Equal(t, mode, info.Mode().Perm())
	}

	exits(exitNoResult, "", "context use nope")
	require.Equal(t, "c1\n", exits(exitOK, "", "context show --field name").Out)
	exits(exitOK, "", "context delete c1")
	exits(exitNoResult, "", "context show")
	exits(exitOK, "", "context use c2")
	exits(exitOK, "", "context unset")
	exits(exitNoResult, "", "context show")

	require.NoError(t, os.Chmod(path, 0o644))
	require.Contains(t, exits(exitFailed, "", "context list").Errs, "chmod 600")
	require.NoError(t, os.Chmod(path, 0o600))
	require.NoError(t, os.WriteFile(path, []byte(`{"contexts": hush`), 0o600))
	require.Contains(t, exits(exitFailed, "", "context save a --url https://leat.example").Errs, "is not a file of contexts")
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, `{"contexts": hush`, string(text), "a damaged file is not overwritten")
}

func TestContextWithTLS(t *testing.T) {
	_, exits := ownContexts(t)
	secure, open := echoBroker(t, "secure"), echoBroker(t, "open")
	secure.StartTLS()
	open.Start()
	exits(exitOK, "", "context save s --use --url "+secure.URL)
	require.Contains(t, exits(exitFailed, "", "user show").Errs, "leat context save --ca-file")
	require.Contains(t, exits(exitFailed, "", "user show --url "+strings.Replace(open.URL, "http", "https", 1)).Errs, "does not use TLS")

	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "ca.pem"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600))
	t.Chdir(dir)
	exits(exitOK, "", "context save s --ca-file ca.pem")
	t.Chdir(t.TempDir())
	require.Equal(t, "secure \n", exits(exitOK, "", "user show --field user").Out)
}
