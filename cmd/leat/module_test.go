package main

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// elsewhere is a package of another module, as docs/guides/clients.md shows it.
const elsewhere = `package app

import (
	"context"

	"leat/api/client"
)

func Follow(ctx context.Context, show func(client.Message) error) error {
	leat, err := client.New("http://127.0.0.1:8080", client.Options{})
	if err != nil {
		return err
	}
	defer leat.Close()
	return leat.Subscribe(ctx, "prices", client.SubscribeConfig{Point: "board"}, func(_ context.Context, m client.Message) error {
		return show(m)
	})
}
`

// The lines of go.mod in docs/guides/clients.md make the client work in another module.
func TestClientInOtherModule(t *testing.T) {
	t.Parallel()
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	page, err := os.ReadFile(filepath.Join(root, "docs", "guides", "clients.md"))
	require.NoError(t, err)
	lines := regexp.MustCompile("(?m)^require \\S+ v0.0.0\nreplace \\S+ => ../leat$").Find(page)
	require.NotEmpty(t, lines)

	dir := t.TempDir()
	app := filepath.Join(dir, "app")
	require.NoError(t, os.Mkdir(app, 0o700))
	require.NoError(t, os.Symlink(root, filepath.Join(dir, "leat")))
	write(t, filepath.Join(app, "go.mod"), "module app\n\ngo 1.26.0\n\n"+string(lines)+"\n")
	write(t, filepath.Join(app, "app.go"), elsewhere)
	sums, err := os.ReadFile(filepath.Join(root, "go.sum")) // spares the look-up of sums
	require.NoError(t, err)
	write(t, filepath.Join(app, "go.sum"), string(sums))
	runIn(t, app, "go", "mod", "tidy")
	runIn(t, app, "go", "build", "./...")
}

// make rename leaves a module whose packages find each other.
func TestRename(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, top := range append(slices.Collect(maps.Keys(arrows)), "docs") {
		if strings.Contains(top, "/") {
			continue // it is in another folder
		}
		require.NoError(t, os.CopyFS(filepath.Join(dir, top), os.DirFS(filepath.Join("../..", top))))
	}
	for _, name := range []string{"go.mod", "go.sum", "Makefile", ".golangci.yml"} {
		data, err := os.ReadFile(filepath.Join("../..", name))
		require.NoError(t, err)
		write(t, filepath.Join(dir, name), string(data))
	}
	// make test POSTGRES=18 would pass the variable on.
	runIn(t, dir, "make", "rename", "MODULE=example.com/owner/broker", "POSTGRES=")
	require.Contains(t, runIn(t, dir, "go", "list", "-deps", "-test", "./..."), "example.com/owner/broker/api/client")
	for name, want := range map[string]string{
		"docs/guides/clients.md": "\nrequire example.com/owner/broker v0.0.0\nreplace example.com/owner/broker => ",
		".golangci.yml":   "module-path: example.com/owner/broker\n",
	} {
		data, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Contains(t, string(data), want)
	}
}

func write(t *testing.T, name, text string) {
	t.Helper()
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
}

// runIn runs a program in a folder, and returns what it prints.
func runIn(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s %q: %s", name, args, out)
	return string(out)
}
