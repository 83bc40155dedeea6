// Command windows checks that packages compile for Windows: windows DIR PATTERN...
//
// It type-checks them and their dependencies from source, which takes a fraction of the time of a cross-compilation.
package main

import (
	"log"
	"os"

	"golang.org/x/tools/go/packages"
)

func main() {
	list, err := packages.Load(&packages.Config{
		Dir:  os.Args[1],
		Env:  append(os.Environ(), "GOOS=windows", "GOARCH=amd64", "CGO_ENABLED=0"),
		Mode: packages.NeedName | packages.NeedImports | packages.NeedDeps | packages.NeedSyntax | packages.NeedTypes,
	}, os.Args[2:]...)
	if err != nil {
		log.Fatal(err)
	}
	if packages.PrintErrors(list) > 0 || len(list) == 0 {
		log.Fatal("the packages do not compile for Windows")
	}
}
