package repocheck

import (
	"go/ast"
	"go/doc"
	"go/format"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// aliasDeclaration matches a type alias, with the list of members that ends its comment.
var aliasDeclaration = regexp.MustCompile(`(?m)^(?://\n// (?:Fields|Methods):\n//\n(?://\t.*\n)+)*(type \w+ = (\w+)\.(\w+))$`)

// go doc does not follow an alias, so the comment of each alias of an internal type in commands and queries lists the
// type's fields and methods. To rewrite the lists: go test ./cmd/leat/internal/repocheck -run TestAliases -update.
func TestAliasesListTheirMembers(t *testing.T) {
	t.Parallel()
	checkAliases(t, "../../../../commands")
	checkAliases(t, "../../../../queries")
}

func checkAliases(t *testing.T, folder string) {
	t.Helper()
	listed := 0
	for _, path := range sourcesIn(t, folder) {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		fresh := aliasDeclaration.ReplaceAllStringFunc(string(text), func(alias string) string {
			parts := aliasDeclaration.FindStringSubmatch(alias)
			files := sourcesIn(t, filepath.Join(folder, "internal", parts[2]))
			if len(files) == 0 {
				return alias // a type of a public package
			}
			listed++
			return membersComment(t, files, parts[3]) + parts[1]
		})
		if *update && fresh != string(text) {
			require.NoError(t, os.WriteFile(path, []byte(fresh), 0o600))
			continue
		}
		require.Equal(t, fresh, string(text), "%s is outdated: go test ./cmd/leat/internal/repocheck -run TestAliases -update", path)
	}
	require.NotZero(t, listed)
}

// sourcesIn lists the Go files of a package, without its tests.
func sourcesIn(t *testing.T, folder string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(folder, "*.go"))
	require.NoError(t, err)
	return slices.DeleteFunc(paths, func(path string) bool { return strings.HasSuffix(path, "_test.go") })
}

// membersComment returns comment lines with the exported fields and methods of a type that these files declare.
func membersComment(t *testing.T, paths []string, name string) string {
	t.Helper()
	positions := token.NewFileSet()
	var files []*ast.File
	for _, path := range paths {
		file, err := parser.ParseFile(positions, path, nil, parser.ParseComments)
		require.NoError(t, err)
		files = append(files, file)
	}
	pkg, err := doc.NewFromFiles(positions, files, "internal") // removes what is not exported
	require.NoError(t, err)
	index := slices.IndexFunc(pkg.Types, func(declared *doc.Type) bool { return declared.Name == name })
	require.NotEqual(t, -1, index, name)
	source := func(node ast.Node) string {
		var text strings.Builder
		require.NoError(t, format.Node(&text, positions, node))
		return text.String()
	}

	var fields, methods []string
	for line := range strings.Lines(source(pkg.Types[index].Decl.Specs[0])) {
		if field, ok := strings.CutPrefix(line, "\t"); ok && !strings.Contains(field, "contains filtered") {
			fields = append(fields, strings.TrimSpace(field))
		}
	}
	for _, method := range pkg.Types[index].Methods {
		signature := method.Name + strings.TrimPrefix(source(method.Decl.Type), "func")
		methods = append(methods, strings.Join(strings.Fields(signature), " "))
	}
	return commentBlock("Fields", fields) + commentBlock("Methods", methods)
}

func commentBlock(title string, lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return "//\n// " + title + ":\n//\n//\t" + strings.Join(lines, "\n//\t") + "\n"
}
