package repocheck

import (
	"go/ast"
	"go/doc"
	"go/format"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// aliasDeclaration matches a type alias, with the list of members that ends its comment.
var aliasDeclaration = regexp.MustCompile(`(?m)^(?://\n// (?:Fields|Methods):\n(?://\n|//\t.*\n)+)*(type \w+ = (\w+)\.(\w+))$`)

// aliasGroup matches a group of type declarations.
var aliasGroup = regexp.MustCompile(`(?ms)^type \(\n.*?^\)$`)

// go doc does not follow an alias, and applications know the types in spec and wire only by their aliases in package api.
// So the comment of such an alias lists the type's fields and methods, with their comments.
// To rewrite the lists: go test ./cmd/leat/internal/repocheck -run TestAliases -update.
func TestAliasesListTheirMembers(t *testing.T) {
	t.Parallel()
	listed := 0
	for _, path := range sourcesIn(t, "../../../../api") {
		listed += checkAliases(t, path)
	}
	require.NotZero(t, listed)
}

// behindAPI has the folders of the packages whose types are listed.
var behindAPI = map[string]string{"spec": "../../../../eventstore/spec", "wire": "../../../../eventstore/wire"}

// checkAliases checks or updates one file, and returns the number of its lists.
func checkAliases(t *testing.T, path string) (listed int) {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	for _, group := range aliasGroup.FindAllString(string(text), -1) {
		for name := range behindAPI {
			require.NotContains(t, group, "= "+name+".", "%s: declare each such alias alone, so that it can list its members", path)
		}
	}
	fresh := aliasDeclaration.ReplaceAllStringFunc(string(text), func(alias string) string {
		parts := aliasDeclaration.FindStringSubmatch(alias)
		folder, ok := behindAPI[parts[2]]
		if !ok {
			return alias // a type of a public package, which has its own documentation
		}
		listed++
		return membersComment(t, sourcesIn(t, folder), parts[3]) + parts[1]
	})
	if *update && fresh != string(text) {
		require.NoError(t, os.WriteFile(path, []byte(fresh), 0o600))
		return listed
	}
	require.Equal(t, fresh, string(text), "%s is outdated: go test ./cmd/leat/internal/repocheck -run TestAliases -update", path)
	return listed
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
			fields = append(fields, tagAsComment(strings.TrimSpace(field)))
		}
	}
	if _, isInterface := pkg.Types[index].Decl.Specs[0].(*ast.TypeSpec).Type.(*ast.InterfaceType); isInterface {
		return commentBlock("Methods", fields)
	}
	for i, method := range pkg.Types[index].Methods {
		if i > 0 {
			methods = append(methods, "")
		}
		for line := range strings.Lines(method.Doc) {
			methods = append(methods, strings.TrimSpace("// "+line))
		}
		signature := method.Name + strings.TrimPrefix(source(method.Decl.Type), "func")
		methods = append(methods, strings.Split(signature, "\n")...)
	}
	return commentBlock("Fields", fields) + commentBlock("Methods", methods)
}

// tagAsComment replaces the tag of a documented field with its description and its allowed values.
func tagAsComment(field string) string {
	declaration, rest, _ := strings.Cut(field, "`")
	tag := reflect.StructTag(strings.TrimSuffix(rest, "`"))
	description := tag.Get("doc")
	if description == "" {
		return field
	}
	if values := tag.Get("enum"); values != "" {
		description += "; one of " + strings.ReplaceAll(values, ",", ", ")
	}
	return declaration + "// " + description
}

func commentBlock(title string, lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	var block strings.Builder
	block.WriteString("//\n// " + title + ":\n//\n")
	for _, line := range lines {
		block.WriteString(strings.TrimSpace("//\t"+line) + "\n")
	}
	return block.String()
}
