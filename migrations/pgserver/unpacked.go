package pgserver

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// unpackedServerError says how to use the server that make has unpacked into a clone, because it had no root to install one. Only
// make finds that server and its libraries by itself.
type unpackedServerError struct {
	dir     string
	missing *NotFoundError
}

func (e *unpackedServerError) Error() string {
	dir := "'" + strings.ReplaceAll(e.dir, "'", `'\''`) + "'"
	return fmt.Sprintf("no PostgreSQL server %d or newer is installed, but make has unpacked one. To use it in this shell, run: "+
		"export PATH=%[2]s/bin:$PATH LD_LIBRARY_PATH=%[2]s/lib", MinMajor, dir)
}

func (e *unpackedServerError) Unwrap() error { return e.missing }

// withUnpackedServer adds advice to the error if there is a bin/postgresql above this program, or above the working directory.
func withUnpackedServer(missing *NotFoundError) error {
	// A path that is unknown is "", which names no clone.
	program, _ := os.Executable()
	program, _ = filepath.EvalSymlinks(program)
	workDir, _ := os.Getwd()
	for _, start := range []string{program, workDir} {
		for clone := start; clone != filepath.Dir(clone); clone = filepath.Dir(clone) {
			dir := filepath.Join(clone, "bin", "postgresql")
			if _, err := os.Stat(filepath.Join(dir, "bin", "initdb")); err == nil && filepath.IsAbs(dir) {
				return &unpackedServerError{dir: dir, missing: missing}
			}
		}
	}
	return missing
}
