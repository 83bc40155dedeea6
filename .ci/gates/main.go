// Command gates stores and compares the Go APIs of versions of a module.
//
//	gates store DIR       prints the API of the module in DIR, as the compiler's export data
//	gates compare OLD NEW prints the incompatible changes between two such files
//
// apidiff compares one package at a time. It reports a type that moved behind an alias as a break, and does
// not look inside it. So each module is first merged into a single package.
package main

import (
	"bytes"
	"encoding/gob"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"reflect"
	"regexp"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
	"golang.org/x/tools/go/packages"
)

func main() {
	var err error
	switch args := os.Args[1:]; {
	case len(args) == 2 && args[0] == "store":
		err = store(os.Stdout, args[1])
	case len(args) == 3 && args[0] == "compare":
		err = compare(os.Stdout, args[1], args[2])
	default:
		err = errors.New("usage: gates store DIR, or gates compare OLD NEW")
	}
	if err != nil {
		log.Fatal(err)
	}
}

// storedPackage is a package of the module, with the types of other packages that it refers to.
type storedPackage struct {
	Module, Path string
	ExportData   []byte
}

func store(out io.Writer, dir string) error {
	list, err := packages.Load(&packages.Config{Dir: dir, Mode: packages.NeedName | packages.NeedTypes | packages.NeedModule}, "./...")
	if err != nil {
		return err
	}
	if packages.PrintErrors(list) > 0 || len(list) == 0 {
		return fmt.Errorf("%s does not compile", dir)
	}
	var stored []storedPackage
	for _, p := range list {
		var data bytes.Buffer
		if err := gcexportdata.Write(&data, p.Fset, p.Types); err != nil {
			return err
		}
		stored = append(stored, storedPackage{p.Module.Path, p.PkgPath, data.Bytes()})
	}
	return gob.NewEncoder(out).Encode(stored)
}

func compare(out io.Writer, oldFile, newFile string) error {
	before, errBefore := load(oldFile)
	after, errAfter := load(newFile)
	if err := errors.Join(errBefore, errAfter); err != nil {
		return err
	}
	for _, change := range apidiff.Changes(before, after).Changes {
		if !change.Compatible {
			fmt.Fprintln(out, strings.Replace(noise.ReplaceAllString(change.Message, ""), ").", ".", 1))
		}
	}
	compareEncodable(out, before, after)
	return nil
}

// For the API comparison, all packages are merged into one, and identifiers are renamed to include their package path.
// The case of these prefixes keeps each identifier exported or unexported.
const public, private = "X·", "x·"

// noise matches the artificial name prefixes in apidiff's messages. They come from merging all of the module's packages
// into one for the comparison.
var noise = regexp.MustCompile(`^\S*module\.|` + public + "|" + private)

// load reads a module's API from a file written by "gates store", and merges its packages into one. Each identifier is
// prefixed with an export marker and its package path, as in X·api/client.New.
func load(file string) (*types.Package, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var stored []storedPackage
	if err := gob.NewDecoder(bytes.NewReader(data)).Decode(&stored); err != nil { //nolint:gosec // the file is one that this program wrote
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	// Read all packages before merging them, because reading one can add unexported types to the packages that it
	// imports.
	positions := token.NewFileSet()
	loaded := map[string]*types.Package{}
	for _, s := range stored {
		if _, err := gcexportdata.Read(bytes.NewReader(s.ExportData), positions, loaded, s.Path); err != nil {
			return nil, fmt.Errorf("read %s: %w", file, err)
		}
	}
	merged := types.NewPackage("module", "module")
	for _, s := range stored {
		merge(merged, loaded[s.Path], strings.TrimPrefix(s.Path, s.Module+"/"))
	}
	return merged, nil
}

// merge moves the declarations of package p into merged. path is p's import path within its module.
func merge(merged, p *types.Package, path string) {
	importable := p.Name() != "main" && !strings.Contains(p.Path()+"/", "/internal/")
	for _, name := range p.Scope().Names() {
		object := p.Scope().Lookup(name)
		prefix := private
		if importable && object.Exported() {
			prefix = public
		}
		set(object, "name", prefix+path+"."+name)
		set(object, "pkg", merged)
		merged.Scope().Insert(object)
	}
}

// set writes an unexported field, because go/types cannot rename or move an object. It panics if the field is gone.
func set(object types.Object, name string, value any) {
	field := reflect.ValueOf(object).Elem().FieldByName(name)
	reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Set(reflect.ValueOf(value))
}
