package repocheck

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// unsyncedFiles lists the source that may write files without package safefile, since nothing needs them after a crash.
var unsyncedFiles = map[string]string{
	"eventstore/safefile/":        "the package itself",
	"cmd/leat/internal/sandbox/":  "a sandbox is deleted when it ends",
	"cmd/leat/internal/clitest/":  "for tests",
	"migrations/dbtest/":          "for tests",
	"migrations/pgserver/lock.go": "a lock ends with its process",

	"cmd/leat/internal/cli/system_windows.go": "a lock ends with its process",
	"eventstore/archive/archivetest/":         "for tests",
	"eventstore/archive/internal/synthetic/":  "for tests",
}

// A call that creates or renames a file belongs in package safefile. Scratch files, whose directory is left to the system, are exempt.
func TestFilesAreWrittenSafely(t *testing.T) {
	t.Parallel()
	writes := regexp.MustCompile(`\bos\.(WriteFile|Create|Rename|Link|Symlink|MkdirAll|CopyFS|OpenRoot)\b|\bos\.O_CREATE\b`)
	checked := 0
	for _, p := range listPackages(t) {
		files, err := filepath.Glob(filepath.Join("../../../..", strings.TrimPrefix(p.ImportPath, p.Module.Path), "*.go"))
		require.NoError(t, err)
		for _, file := range files {
			name := strings.TrimPrefix(file, "../../../../")
			if strings.HasSuffix(name, "_test.go") || unsyncedFiles[name] != "" || unsyncedFiles[filepath.Dir(name)+"/"] != "" {
				continue
			}
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			assert.Empty(t, writes.FindAllString(string(text), -1), "%s: use package safefile, so that the file survives a power cut", name)
			checked++
		}
	}
	require.Greater(t, checked, 100)
}
