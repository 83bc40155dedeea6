package repocheck

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

// After make rename changes the module path, all imports still resolve. In Go files it must change only import paths.
// Other strings also begin with the module's name, such as the database session names that an upgrade relies on to lock
// out old brokers.
func TestRename_Long(t *testing.T) {
	t.Parallel()
	const renamed = "example.com/owner/broker"
	module, dir := modulePath(t), t.TempDir()
	before := copyRepository(t, dir)
	// Clear POSTGRES, which this make would otherwise inherit from an outer make test POSTGRES=18.
	clitest.RunIn(t, dir, "make", "rename", "MODULE="+renamed, "POSTGRES=")
	require.Contains(t, clitest.RunIn(t, dir, "go", "list", "-deps", "-test", "./..."), renamed+"/api/client")

	for name, text := range before {
		after := clitest.ReadFile(t, filepath.Join(dir, name))
		if strings.HasSuffix(name, ".go") {
			assert.Equal(t, renameImports(t, text, module, renamed), after, name)
			continue
		}
		for folder := range arrows { // no old import path may remain in examples, scripts and templates
			assert.NotContains(t, after, `"`+module+"/"+folder, name)
		}
	}
	assert.Contains(t, clitest.ReadFile(t, filepath.Join(dir, "docs/guides/clients.md")), "-replace "+renamed+"=")
	assert.Contains(t, clitest.ReadFile(t, filepath.Join(dir, ".golangci.yml")), "module-path: "+renamed+"\n")
}

func modulePath(t *testing.T) string {
	t.Helper()
	info, ok := debug.ReadBuildInfo()
	require.True(t, ok)
	return info.Main.Path
}

// copyRepository copies the sources to dir, and returns their texts by name.
func copyRepository(t *testing.T, dir string) map[string]string {
	t.Helper()
	texts := map[string]string{}
	require.NoError(t, fs.WalkDir(os.DirFS("../../../.."), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case isGenerated(entry):
			return fs.SkipDir
		case entry.IsDir():
			return os.MkdirAll(filepath.Join(dir, name), 0o755)
		case entry.Type().IsRegular() && name != ".git":
			texts[name] = clitest.ReadFile(t, filepath.Join("../../../..", name))
			clitest.WriteFile(t, filepath.Join(dir, name), texts[name])
		}
		return nil
	}))
	return texts
}

// renameImports returns a Go file whose imports name another module.
func renameImports(t *testing.T, source, from, to string) string {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.ImportsOnly)
	require.NoError(t, err)
	for _, spec := range slices.Backward(file.Imports) {
		start := int(spec.Path.Pos() - file.FileStart)
		if rest, ours := strings.CutPrefix(source[start:], `"`+from+"/"); ours {
			source = source[:start] + `"` + to + "/" + rest
		}
	}
	return source
}
