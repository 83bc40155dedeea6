// Command typecheck checks that packages compile for another system: typecheck GOOS/GOARCH DIR PATTERN...
//
// It type-checks them and their dependencies from source, which takes a fraction of the time of a cross-compilation.
package main

import (
	"log"
	"os"
	"strings"

	"golang.org/x/tools/go/packages"
)

func main() {
	system, architecture, _ := strings.Cut(os.Args[1], "/")
	list, err := packages.Load(&packages.Config{
		Dir:  os.Args[2],
		Env:  append(os.Environ(), "GOOS="+system, "GOARCH="+architecture, "CGO_ENABLED=0"),
		Mode: packages.NeedName | packages.NeedImports | packages.NeedDeps | packages.NeedSyntax | packages.NeedTypes,
	}, os.Args[3:]...)
	if err != nil {
		log.Fatal(err)
	}
	if packages.PrintErrors(list) > 0 || len(list) == 0 {
		log.Fatal("the packages do not compile for that system")
	}
}
