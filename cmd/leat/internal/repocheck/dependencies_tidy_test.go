package repocheck

import (
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// go mod tidy follows the tests of every package that an application imports, also indirectly, and ignores build tags. So
// the modules of these tests end up in the application's go.sum.
func TestClientTestsAreLight(t *testing.T) {
	t.Parallel()
	module := modulePath(t)
	allowed := []string{
		"github.com/coder/websocket", "github.com/jackc/", "golang.org/x/",
		"github.com/stretchr/testify", "go.uber.org/goleak", "pgregory.net/rapid",
		"github.com/ThreeDotsLabs/watermill",
		"github.com/dlclark/regexp2", "github.com/klauspost/compress", "github.com/pierrec/lz4", // through dbtest
	}
	linked := map[string]string{}
	for _, library := range []string{"client", "client/inbox", "client/leattest", "client/pgtx", "client/projection", "pubsub"} {
		addImports(t, module, module+"/api/"+library, "an application", linked)
	}
	needed := maps.Clone(linked)
	for path := range linked {
		for imported, file := range importsOf(t, module, path, true) {
			addImports(t, module, imported, file, needed)
		}
	}
	require.Contains(t, needed, "github.com/stretchr/testify/require")
	for path, origin := range needed {
		host, _, _ := strings.Cut(path, "/")
		if within(path, module) || !strings.Contains(host, ".") {
			continue
		}
		isAllowed := slices.ContainsFunc(allowed, func(prefix string) bool { return within(path, prefix) })
		require.True(t, isAllowed, "%s brings %s: tests that need the broker's packages belong in internal/integration", origin, path)
	}
}

// addImports adds a package and all that it imports to found, each with the origin that led to it first.
func addImports(t *testing.T, module, path, origin string, found map[string]string) {
	t.Helper()
	if found[path] != "" {
		return
	}
	found[path] = origin
	for imported := range importsOf(t, module, path, false) {
		addImports(t, module, imported, origin, found)
	}
}

// importsOf returns what a package of this module imports under any build tags, each with a file that does so.
func importsOf(t *testing.T, module, path string, withTests bool) map[string]string {
	t.Helper()
	folder, ours := strings.CutPrefix(path, module+"/")
	if !ours {
		return nil
	}
	files, err := filepath.Glob(filepath.Join("../../../..", folder, "*.go"))
	require.NoError(t, err)
	imports := map[string]string{}
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") && !withTests {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ImportsOnly)
		require.NoError(t, err)
		for _, imported := range file.Imports {
			imports[strings.Trim(imported.Path.Value, `"`)] = filepath.Join(folder, filepath.Base(name))
		}
	}
	return imports
}
