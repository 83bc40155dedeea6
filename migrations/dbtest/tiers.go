package dbtest

import (
	"flag"
	"fmt"
	"os"
	"reflect"
	"runtime/debug"
	"strings"
)

// SkipSlowTiers makes a plain go test skip the tests whose names end in _Long, _Cost or _System, or match one of the further
// patterns. It does nothing if the caller has chosen tests with -run, -skip or -short=false, as every make target does.
//
// Call it from TestMain. Main does so for Leat's own packages.
func SkipSlowTiers(patterns ...string) {
	flag.Parse()
	if hasChosenTests(flag.CommandLine) {
		return
	}
	skip := strings.Join(append([]string{`^Test.*_(Long|Cost|System)$`}, patterns...), "|")
	if err := flag.Set("test.skip", skip); err != nil {
		panic(err)
	}
	fmt.Fprintln(os.Stderr, "Skipping slow tests. Name one with -run, or use make test LONG=1, make test-cost or make test-system.")
}

func hasChosenTests(flags *flag.FlagSet) (chosen bool) {
	flags.Visit(func(f *flag.Flag) {
		switch f.Name {
		case "test.run", "test.skip", "test.list":
			chosen = chosen || f.Value.String() != ""
		case "test.short":
			chosen = chosen || f.Value.String() == "false"
		}
	})
	return chosen
}

// isTestOfLeat reports whether the running tests are in this package's module. Other modules do not have its tiers.
func isTestOfLeat() bool {
	build, ok := debug.ReadBuildInfo()
	return ok && reflect.TypeFor[lender]().PkgPath() == build.Main.Path+"/migrations/dbtest"
}
