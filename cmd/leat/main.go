// Command leat is the broker and its command line.
package main

import (
	"cmp"
	_ "embed" // for the version
	"os"
	"strings"

	"leat/cmd/leat/internal/cli"
)

// sourceVersion is the version number of this source tree. The Makefile reads the same file.
//
//go:embed VERSION
var sourceVersion string

// A build may record its commit, and override the version.
var version, commit string

func main() {
	cli.Commit = commit
	os.Exit(cli.Main(cmp.Or(version, strings.TrimSpace(sourceVersion))))
}
