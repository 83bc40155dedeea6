// Package sqlsource gives tests the SQL statements in Go source, including those that internal packages do not export.
//
// This package is not part of Leat's public API, and may change in any release.
package sqlsource

import (
	"errors"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"strings"
)

// module is what the import paths of this module begin with.
var module = strings.TrimSuffix(reflect.TypeFor[sourceImporter]().PkgPath(), "migrations/dbtest/sqlsource")

// MustRead returns the statements of a top-level package and of the subpackages that it imports, by the names in their
// first lines. It has to run in a top-level folder. It panics if it cannot evaluate a statement, or if two share a name.
func MustRead(folder string) map[string]string {
	sources := sourceImporter{}
	if _, err := sources.Import(module + folder); err != nil {
		panic(err)
	}
	statements := map[string]string{}
	for path, pkg := range sources {
		for _, identifier := range pkg.Scope().Names() {
			c, ok := pkg.Scope().Lookup(identifier).(*types.Const)
			if !ok || !strings.HasSuffix(identifier, "SQL") || !strings.HasPrefix(path, module+folder) {
				continue
			}
			if c.Val().Kind() != constant.String {
				panic("cannot evaluate " + c.String())
			}
			sql := constant.StringVal(c.Val())
			firstLine, _, _ := strings.Cut(sql, "\n")
			if name, named := strings.CutPrefix(firstLine, "-- "); named {
				if other := statements[name]; other != "" && other != sql {
					panic("two statements are called " + name)
				}
				statements[name] = sql
			}
		}
	}
	return statements
}

// sourceImporter evaluates the constants of the module's packages, by import path.
type sourceImporter map[string]*types.Package

func (s sourceImporter) Import(path string) (*types.Package, error) {
	dir, ours := strings.CutPrefix(path, module)
	if !ours {
		return nil, errors.ErrUnsupported
	}
	if s[path] != nil {
		return s[path], nil
	}
	names, err := filepath.Glob("../" + dir + "/*.go")
	if err != nil {
		return nil, err
	}
	set := token.NewFileSet()
	var files []*ast.File
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(set, name, nil, 0)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	config := types.Config{Importer: s, IgnoreFuncBodies: true, Error: func(error) {}}
	s[path], _ = config.Check(path, set, files, nil) // ignore errors about missing imports, which the constants do not need
	return s[path], nil
}
