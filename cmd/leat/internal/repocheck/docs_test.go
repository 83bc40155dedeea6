package repocheck

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
)

var (
	testName        = regexp.MustCompile(`\b(Test[A-Z]\w+)(…|\.\*)?`)
	faultNumber     = regexp.MustCompile(`[a-z\d]FS?\d`)
	linkTarget      = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading         = regexp.MustCompile(`(?m)^#+ (.+)$`)
	sourceFile      = regexp.MustCompile("`(\\w+/[\\w/]+\\.(?:go|sql))`")
	fileName        = regexp.MustCompile(`\b[\w/]+\.(?:go|sql)\b`)
	packageOverview = regexp.MustCompile(`(?m)^(?://.*\n)+package \w+$`)
	notInAnchor     = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// documentation has the text of the top-level pages, the pages in the top-level code folders and all pages of docs, by path.
func documentation(t *testing.T) map[string]string {
	t.Helper()
	pages, err := filepath.Glob("../../../../docs/*.md")
	require.NoError(t, err)
	parts, err := filepath.Glob("../../../../docs/*/*.md")
	require.NoError(t, err)
	examples, err := filepath.Glob("../../../../docs/examples/*/README.md")
	require.NoError(t, err)
	top, err := filepath.Glob("../../../../*.md")
	require.NoError(t, err)
	paths := slices.Concat(top, pages, parts, examples)
	for readme := range folderReadmes(t) {
		beside, err := filepath.Glob(filepath.Join(filepath.Dir(readme), "*.md"))
		require.NoError(t, err)
		paths = append(paths, beside...)
	}
	return clitest.ReadFiles(t, paths)
}

// folderReadmes has the README of each top-level code folder, by path.
func folderReadmes(t *testing.T) map[string]string {
	t.Helper()
	var paths []string
	for folder := range arrows {
		if !strings.Contains(folder, "/") {
			paths = append(paths, filepath.Join("../../../..", folder, "README.md"))
		}
	}
	return clitest.ReadFiles(t, paths)
}

// sources lists all files of Go and SQL.
func sources(t *testing.T) (paths []string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir("../../../..", func(path string, entry fs.DirEntry, err error) error {
		if isGenerated(entry) {
			return fs.SkipDir
		}
		if strings.HasSuffix(path, ".go") || strings.HasSuffix(path, ".sql") {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}

// Comments and pages name only SQL functions that exist. A package's overview names only files that exist: by their
// path from the package's folder, or from the top of the repository.
func TestNamesExist(t *testing.T) {
	t.Parallel()
	schema, err := os.ReadFile("../../../../migrations/testdata/schema.golden")
	require.NoError(t, err)
	outbox := clitest.ReadFile(t, "../../../../"+outboxPackage+"/schema.sql")
	functions := map[string]bool{}
	for _, made := range regexp.MustCompile(`(?m)(?:^|create or replace )function (leat\w*\.\w+)\(`).FindAllStringSubmatch(string(schema)+outbox, -1) {
		functions[made[1]] = true
	}
	texts := clitest.ReadFiles(t, sources(t))
	maps.Copy(texts, documentation(t))
	for path, text := range texts {
		if strings.HasSuffix(path, "_test.go") || strings.HasPrefix(path, "../../../../migrations/0") || strings.HasPrefix(path, "../../../../migrations/releases/") {
			continue // tests make functions of their own, and migrations are frozen
		}
		for _, name := range regexp.MustCompile(`\bleat_core\.\w*[a-z0-9]\b|\bleat\.[a-z]\w*\(`).FindAllString(text, -1) {
			require.True(t, functions[strings.TrimSuffix(name, "(")], "%s: there is no function %s", path, name)
		}
		if filepath.Ext(path) != ".go" {
			continue
		}
		for _, name := range fileName.FindAllString(packageOverview.FindString(text), -1) {
			assert.True(t, exists(filepath.Join(filepath.Dir(path), name)) || exists(filepath.Join("../../../..", name)), "%s: there is no file %s", path, name)
		}
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// Every test that the documentation or a doc.go names exists. Test names say what they check, without the number
// of a failure mode.
func TestDocsNameTests(t *testing.T) {
	t.Parallel()
	tests := map[string]bool{}
	code := clitest.ReadFiles(t, sources(t))
	for _, source := range code {
		for _, declared := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllStringSubmatch(source, -1) {
			tests[declared[1]] = true
		}
	}
	texts := documentation(t)
	for path, source := range code {
		if filepath.Base(path) == "doc.go" {
			texts[path] = source
		}
	}
	named := 0
	for page, text := range texts {
		for _, m := range testName.FindAllStringSubmatch(text, -1) {
			// A name has to be whole, as ONLY= needs it, unless it is marked as a prefix: TestG9… or TestG9.*
			name, isPrefix := m[1], m[2] != ""
			example := strings.Contains(text, "func "+name+"(")     // the test is an example that the page itself defines
			isType := name == "TestBroker" || name == "TestContext" // of the TypeScript test kit
			found := example || isType || tests[name] ||
				isPrefix && slices.ContainsFunc(slices.Collect(maps.Keys(tests)), func(test string) bool { return strings.HasPrefix(test, name) })
			require.True(t, found, "%s: there is no %s", page, name)
			named++
		}
	}
	require.NotZero(t, named)
	for name := range tests {
		require.NotRegexp(t, faultNumber, name)
	}
}

// Links between pages and to files lead somewhere, files that a page names exist, and the
// index leads to each page.
func TestDocsLinks(t *testing.T) {
	t.Parallel()
	texts := documentation(t)
	linked := map[string][]string{}
	for page, text := range texts {
		for _, m := range sourceFile.FindAllStringSubmatch(text, -1) {
			require.FileExists(t, filepath.Join("../../../..", m[1]), page)
		}
		for _, m := range linkTarget.FindAllStringSubmatch(text, -1) {
			if strings.Contains(m[1], "://") {
				continue
			}
			file, anchor, _ := strings.Cut(m[1], "#")
			path := page
			if file != "" {
				path = filepath.Join(filepath.Dir(page), file)
			}
			require.True(t, exists(path), "%s: there is no %s", page, m[1])
			linked[page] = append(linked[page], path)
			if anchor != "" {
				require.Contains(t, anchors(texts[path]), anchor, "%s: %s", page, m[1])
			}
		}
	}
	from := append([]string{"../../../../docs/README.md"}, linked["../../../../docs/README.md"]...)
	const examples = "../../../../docs/examples/README.md" // the index of the example applications
	from = slices.Concat(from, []string{examples}, linked[examples])
	for page := range texts {
		require.True(t, !within(page, "../../../../docs") || slices.Contains(from, page), "docs/README.md does not list %s", page)
	}
}

// The README of a top-level code folder links to each of its subfolders.
func TestDocsNameSubfolders(t *testing.T) {
	t.Parallel()
	for page, text := range folderReadmes(t) {
		entries, err := os.ReadDir(filepath.Dir(page))
		require.NoError(t, err)
		for _, entry := range entries {
			if entry.IsDir() && !isGenerated(entry) && entry.Name() != "testdata" {
				assert.Regexp(t, `\]\(`+regexp.QuoteMeta(entry.Name())+`[/)]`, text, "%s does not link to %s", page, entry.Name())
			}
		}
	}
}

// The examples run under set -e, so nothing in them may hide a failure. What they print is checked through output
// blocks, which keeps assertions out of the commands.
func TestDocsExamplesCanFail(t *testing.T) {
	t.Parallel()
	shell := regexp.MustCompile("(?ms)^```sh[^\n]*\n.*?^```$")
	advice := map[string]string{
		`(?m)(^|&&|;) *! .*`:                    "set -e ignores a negated command: mark the block with exit=1",
		`.*\|\| *(true|\w+=\$\?).*`:             "this hides a failure: mark the block with exit=N or until-output",
		`(?m)^(test |grep .*<\().*`:             "show the output in a text output block instead of asserting",
		`.*\bleat [^|\n]*\| *(sed|grep|cut) .*`: "pick a value with --field, and show output in a text output block",
	}
	blocks := 0
	for page, text := range documentation(t) {
		for _, block := range shell.FindAllString(text, -1) {
			blocks++
			for pattern, instead := range advice {
				require.Empty(t, regexp.MustCompile(pattern).FindAllString(block, -1), "%s: %s", page, instead)
			}
		}
	}
	require.NotZero(t, blocks)
}

// anchors are the names of a page's headings in links.
func anchors(text string) (list []string) {
	for _, m := range heading.FindAllStringSubmatch(text, -1) {
		name := notInAnchor.ReplaceAllString(strings.ToLower(m[1]), "")
		list = append(list, strings.ReplaceAll(name, " ", "-"))
	}
	return list
}
