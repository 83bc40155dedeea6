package commands_test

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
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// module is what the import paths of this module begin with.
var module = strings.TrimSuffix(reflect.TypeFor[sourceImporter]().PkgPath(), "commands_test")

// PostgreSQL can prepare every named statement of this package and its subpackages.
func TestStatements(t *testing.T) {
	t.Parallel()
	sources := sourceImporter{}
	_, err := sources.Import(module + "commands")
	require.NoError(t, err)
	conn, err := dbtest.New(t).Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	prepared := 0
	for _, pkg := range sources {
		for _, name := range pkg.Scope().Names() {
			c, ok := pkg.Scope().Lookup(name).(*types.Const)
			if !ok || !strings.HasSuffix(name, "SQL") || !strings.HasPrefix(pkg.Path(), module+"commands") {
				continue
			}
			require.Equal(t, constant.String, c.Val().Kind(), "cannot evaluate %s", c)
			if sql := constant.StringVal(c.Val()); strings.HasPrefix(sql, "-- ") {
				_, err := conn.Conn().Prepare(t.Context(), "", sql)
				assert.NoError(t, err, "%s.%s", pkg.Path(), name)
				prepared++
			}
		}
	}
	require.Greater(t, prepared, 50)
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
