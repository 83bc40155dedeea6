package repocheck

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The top level has no folder internal, so a package that two of its folders use can be imported by anybody. Either the
// manual lists it as public, or its comment warns that it is not.
func TestPackagesArePublicOrSaySo(t *testing.T) {
	t.Parallel()
	const root = "../../../.."
	promises, err := os.ReadFile(filepath.Join(root, "docs/operations/upgrade.md"))
	require.NoError(t, err)
	for _, p := range listPackages(t) {
		folder := strings.TrimPrefix(p.ImportPath, p.Module.Path+"/")
		if strings.Contains(folder, "/internal/") || strings.Contains(string(promises), "`leat/"+folder+"`") {
			continue
		}
		assert.True(t, slices.ContainsFunc(sourcesIn(t, filepath.Join(root, folder)), func(path string) bool {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			overview := packageOverview.FindString(string(text))
			return strings.Contains(overview, "may change in any release") || strings.HasSuffix(overview, "package main")
		}), "the comment of package %s has to say that it may change in any release", folder)
	}
}
