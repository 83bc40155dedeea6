package system

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// formatReleases stored their data in ways that later ones do not, or lacked a kind of it. The upgrade tests have branches for these.
// Add a release if it needs another branch.
var formatReleases = []string{"0.1.0", "1.0.0", "1.1.0", "1.2.0", "1.3.0"}

// allReleases returns the versions in .ci/releases, oldest first.
func allReleases(t *testing.T) []string {
	t.Helper()
	list, err := os.ReadFile("../../../../.ci/releases")
	require.NoError(t, err)
	return regexp.MustCompile(`(?m)^[\d.]+`).FindAllString(string(list), -1)
}

// lastVersion returns the version of the last release.
func lastVersion(t *testing.T) string {
	t.Helper()
	all := allReleases(t)
	return all[len(all)-1]
}

// lastRelease returns the folder with the program and the source of the last release.
func lastRelease(t *testing.T) string {
	t.Helper()
	return releaseFolder(t, lastVersion(t))
}

// releaseFolder builds a release, unless it is in the cache.
func releaseFolder(t *testing.T, version string) string {
	t.Helper()
	return strings.TrimSpace(outputOf(t, "../../../../.ci/released", version))
}

// forReleases runs a subtest with the program of each of these releases, as far as the variable RELEASES selects it.
func forReleases(t *testing.T, versions []string, test func(t *testing.T, program string)) {
	t.Helper()
	require.Subset(t, allReleases(t), versions)
	selected := strings.Fields(outputOf(t, "../../../../.ci/released"))
	selected = slices.DeleteFunc(selected, func(version string) bool { return !slices.Contains(versions, version) })
	require.NotEmpty(t, selected)
	for _, version := range selected {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			test(t, filepath.Join(releaseFolder(t, version), "leat"))
		})
	}
}

// forEachFormat runs a subtest with each of formatReleases, and with the last two releases. TestUpgradeDatabase covers those in between.
func forEachFormat(t *testing.T, test func(t *testing.T, program string)) {
	t.Helper()
	all := allReleases(t)
	forReleases(t, slices.Concat(formatReleases, all[len(all)-2:]), test)
}
