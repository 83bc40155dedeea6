// Package testenv keeps the developer's own settings out of Leat's tests: those for PostgreSQL, AWS, OpenTelemetry, proxies and Leat
// itself. Importing it is enough, and package dbtest does so. It exports nothing, and does nothing in the tests of other modules.
//
// The variables for tests stay: LEAT_TEST_*, LEAT_POSTGRES_BIN and LEAT_RELEASES.
//
// This package is not part of Leat's public API, and may change in any release.
package testenv

import (
	"cmp"
	"os"
	"reflect"
	"regexp"
	"runtime/debug"
	"strings"
	"testing"
)

var (
	ownSetting  = regexp.MustCompile(`^(PG|PSQL|AWS_|OTEL_|LEAT_)`)
	testSetting = regexp.MustCompile(`^LEAT_(TEST_.*|POSTGRES_BIN|RELEASES)$`)

	// fileVariables name files of settings that are otherwise read from the home folder.
	fileVariables = []string{"LEAT_CONTEXT_FILE", "PSQLRC", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"}
)

// localHosts are the names under which tests reach their own servers. The torture's network namespaces are in 10.77.0.0/24.
const localHosts = "localhost,127.0.0.1,127.0.0.0/8,::1,0.0.0.0,::,10.77.0.0/24,.localhost,.test,.example,.invalid"

func init() {
	if !isTestOfLeat() {
		return
	}
	if err := isolate(); err != nil {
		panic(err)
	}
}

func isTestOfLeat() bool {
	type here struct{}
	build, ok := debug.ReadBuildInfo()
	return ok && testing.Testing() && reflect.TypeFor[here]().PkgPath() == build.Main.Path+"/migrations/testenv"
}

func isolate() error {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if !ownSetting.MatchString(name) || testSetting.MatchString(name) {
			continue
		}
		if err := os.Unsetenv(name); err != nil {
			return err
		}
	}
	for _, name := range fileVariables {
		if err := os.Setenv(name, os.DevNull); err != nil {
			return err
		}
	}
	return bypassProxies()
}

// bypassProxies exempts the tests' servers from proxies. The proxies themselves stay, because some tests download Go modules.
func bypassProxies() error {
	exempt := cmp.Or(os.Getenv("NO_PROXY"), os.Getenv("no_proxy"))
	if exempt != "*" {
		exempt = strings.TrimPrefix(exempt+","+localHosts, ",")
	}
	if err := os.Setenv("NO_PROXY", exempt); err != nil {
		return err
	}
	return os.Setenv("no_proxy", exempt)
}
