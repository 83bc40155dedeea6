// Command gates prints the incompatible changes between the Go APIs in two source folders.
//
// apidiff compares one package at a time. It reports a type that moved behind an alias as a break, and does
// not look inside it. So each module is first merged into a single package.
package main

import (
	"errors"
	"fmt"
	"go/types"
	"log"
	"os"
	"reflect"
	"regexp"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: gates OLD NEW")
	}
	before, errBefore := load(os.Args[1])
	after, errAfter := load(os.Args[2])
	if err := errors.Join(errBefore, errAfter); err != nil {
		log.Fatal(err)
	}
	for _, change := range apidiff.Changes(before, after).Changes {
		if !change.Compatible {
			fmt.Fprintln(os.Stdout, strings.Replace(noise.ReplaceAllString(change.Message, ""), ").", ".", 1))
		}
	}
}

// These prefixes make a merged name exported or unexported.
const public, private = "X·", "x·"

// noise matches what the merge adds to a message.
var noise = regexp.MustCompile(`^\S*module\.|` + public + "|" + private)

// load returns the module in dir as one package, with names such as X·api/client.New.
func load(dir string) (*types.Package, error) {
	list, err := packages.Load(&packages.Config{Dir: dir, Mode: packages.NeedName | packages.NeedTypes | packages.NeedModule}, "./...")
	if err != nil {
		return nil, err
	}
	if packages.PrintErrors(list) > 0 || len(list) == 0 {
		return nil, fmt.Errorf("%s does not compile", dir)
	}
	merged := types.NewPackage("module", "module")
	for _, p := range list {
		path := strings.TrimPrefix(p.PkgPath, p.Module.Path+"/")
		importable := p.Name != "main" && !strings.Contains(p.PkgPath+"/", "/internal/")
		for _, name := range p.Types.Scope().Names() {
			object, prefix := p.Types.Scope().Lookup(name), private
			if importable && object.Exported() {
				prefix = public
			}
			set(object, "name", prefix+path+"."+name)
			set(object, "pkg", merged)
			merged.Scope().Insert(object)
		}
	}
	return merged, nil
}

// set writes an unexported field, because go/types cannot rename or move an object. It panics if the field is gone.
func set(object types.Object, name string, value any) {
	field := reflect.ValueOf(object).Elem().FieldByName(name)
	reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Set(reflect.ValueOf(value))
}
