package repocheck

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/mod/semver"

	"leat/cmd/leat/internal/clitest"
)

// Each copy of the version number agrees with cmd/leat/VERSION.
func TestVersionCopies(t *testing.T) {
	t.Parallel()
	version := nextVersion(t)
	for file, pattern := range map[string]string{
		"api/client/python/pyproject.toml":        `(?m)^version = "(.*)"`,
		"api/client/typescript/package.json":      `"version": "(.*)"`,
		"api/client/typescript/package-lock.json": `"name": "leat-client",\s+"version": "(.*)"`,
		"docs/operations/install.md":              `leat-(\d[^-]*)-linux`,
	} {
		for _, found := range findIn(t, file, pattern) {
			assert.Equal(t, version, found[1], file)
		}
	}
}

// The changelog and the manual's table list the releases of .ci/releases, and then cmd/leat/VERSION.
func TestVersionHistory(t *testing.T) {
	t.Parallel()
	releases := findIn(t, ".ci/releases", releaseLine)
	var versions []string
	for _, release := range releases {
		versions = append(versions, release[1])
	}
	versions = append(versions, nextVersion(t))
	for i, version := range versions {
		require.Equal(t, "v"+version, semver.Canonical("v"+version), "not a semantic version")
		require.True(t, i == 0 || semver.Compare("v"+versions[i-1], "v"+version) < 0, "the versions must grow: %s", versions)
	}

	sections := findIn(t, "CHANGELOG.md", `(?m)^## (.*)`)
	slices.Reverse(sections)
	require.Len(t, sections, len(versions), "CHANGELOG.md")
	var previous time.Time
	for i, release := range releases {
		version, day, _ := strings.Cut(sections[i][1], " - ")
		assert.Equal(t, release[1], version, "CHANGELOG.md")
		date, err := time.Parse(time.DateOnly, day)
		require.NoError(t, err, "CHANGELOG.md: a release's heading is VERSION - YYYY-MM-DD")
		assert.False(t, date.Before(previous), "CHANGELOG.md: %s is dated before its predecessor", version)
		previous = date
	}
	assert.Equal(t, nextVersion(t)+" (unreleased)", sections[len(releases)][1], "CHANGELOG.md")

	rows := findIn(t, "docs/compatibility.md", "(?m)^\\| (\\S+) \\| (?:`([0-9a-f]{7,})`|unreleased) \\|$")
	require.Len(t, rows, len(versions), "docs/compatibility.md")
	for i, release := range releases {
		assert.Equal(t, release[1], rows[i][1], "docs/compatibility.md")
		assert.Regexp(t, "^"+cmp.Or(rows[i][2], "unreleased"), release[2], "docs/compatibility.md")
	}
	assert.Equal(t, []string{nextVersion(t), ""}, rows[len(releases)][1:], "docs/compatibility.md")
}

// Documentation and source files refer to releases by version, not by commit hash. The only exception is the table in
// docs/compatibility.md.
func TestVersionsReplaceCommits(t *testing.T) {
	t.Parallel()
	releases := findIn(t, ".ci/releases", releaseLine)
	for _, texts := range []map[string]string{documentation(t), clitest.ReadFiles(t, sources(t))} {
		for path, text := range texts {
			for _, release := range releases {
				allowed := 0
				if strings.HasSuffix(path, "/docs/compatibility.md") {
					allowed = 1
				}
				assert.Equal(t, allowed, strings.Count(text, release[2][:7]), "%s must call %s %s", path, release[2][:7], release[1])
			}
		}
	}
}

const releaseLine = `(?m)^([^#\s]+) ([0-9a-f]{40})$`

func nextVersion(t *testing.T) string {
	t.Helper()
	return strings.TrimSpace(clitest.ReadFile(t, "../../../../cmd/leat/VERSION"))
}

// findIn returns the matches of a pattern in a file of the repository, and requires at least one.
func findIn(t *testing.T, file, pattern string) [][]string {
	t.Helper()
	found := regexp.MustCompile(pattern).FindAllStringSubmatch(clitest.ReadFile(t, "../../../../"+file), -1)
	require.NotEmpty(t, found, "%s has nothing like %s", file, pattern)
	return found
}
