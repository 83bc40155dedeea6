package repocheck

import (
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

// cmd/leat/VERSION follows the releases of .ci/releases. The changelog has a section for it, and one for the last release.
func TestVersionHistory(t *testing.T) {
	t.Parallel()
	releases := findIn(t, ".ci/releases", releaseLine)
	var versions []string
	for _, release := range releases {
		versions = append(versions, release[1])
	}
	versions = append(versions, nextVersion(t))
	for i, version := range versions {
		require.Equal(t, "v"+version, semver.Canonical("v"+version), "a version has three numbers")
		require.True(t, i == 0 || semver.Compare("v"+versions[i-1], "v"+version) < 0, "the versions must grow: %s", versions)
	}

	sections := findIn(t, "CHANGELOG.md", `(?m)^## (.*)`)
	require.Len(t, sections, 2, "CHANGELOG.md has only the next release and the last one")
	assert.Equal(t, nextVersion(t)+" (unreleased)", sections[0][1], "CHANGELOG.md")
	version, day, _ := strings.Cut(sections[1][1], " - ")
	assert.Equal(t, releases[len(releases)-1][1], version, "CHANGELOG.md")
	_, err := time.Parse(time.DateOnly, day)
	assert.NoError(t, err, "CHANGELOG.md: a release's heading is VERSION - YYYY-MM-DD")
}

// UPGRADING.md has a section for the next release and for each one since 1.14.0, the newest first. The changelog links
// to those of its own two releases.
func TestUpgradeStepsCoverEachRelease(t *testing.T) {
	t.Parallel()
	versions := []string{nextVersion(t)}
	for _, release := range slices.Backward(findIn(t, ".ci/releases", releaseLine)) {
		if semver.Compare("v"+release[1], "v1.14.0") >= 0 {
			versions = append(versions, release[1])
		}
	}
	var sections []string
	for _, section := range findIn(t, "UPGRADING.md", `(?m)^## (\d.*)`) {
		sections = append(sections, section[1])
	}
	assert.Equal(t, versions, sections, "UPGRADING.md")

	changelog := clitest.ReadFile(t, "../../../../CHANGELOG.md")
	for _, version := range versions[:2] {
		link := "(UPGRADING.md#" + strings.ReplaceAll(version, ".", "") + ")"
		assert.NotZero(t, strings.Count(changelog, link), "CHANGELOG.md lacks a link to %s", link)
	}
}

// Documentation and source files refer to releases by version, not by commit hash.
func TestVersionsReplaceCommits(t *testing.T) {
	t.Parallel()
	releases := findIn(t, ".ci/releases", releaseLine)
	for _, texts := range []map[string]string{documentation(t), clitest.ReadFiles(t, sources(t))} {
		for path, text := range texts {
			for _, release := range releases {
				assert.Zero(t, strings.Count(text, release[2][:7]), "%s must call %s %s", path, release[2][:7], release[1])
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
