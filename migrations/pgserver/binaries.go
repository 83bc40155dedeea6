package pgserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

const (
	// MinMajor is the oldest major version of PostgreSQL that Leat runs on.
	MinMajor = 15

	// BinEnv names the environment variable with the folder of the binaries.
	BinEnv = "LEAT_POSTGRES_BIN"
)

// NotFoundError says that no usable PostgreSQL server is installed.
type NotFoundError struct {
	Dir   string   // the folder that was searched; "" if all were searched
	Older []string // servers older than MinMajor that were found, as "version in folder"
}

func (e *NotFoundError) Error() string {
	where := ""
	if e.Dir != "" {
		where = " in " + e.Dir
	}
	if len(e.Older) > 0 {
		where += " (only " + strings.Join(e.Older, ", ") + ")"
	}
	return fmt.Sprintf("no PostgreSQL server %d or newer found%s: install one (apt-get install postgresql, "+
		"dnf install postgresql-server, or brew install postgresql@18), or set %s, or use --database-url",
		MinMajor, where, BinEnv)
}

// VersionError says that the binaries for a data folder were not found, because another
// major version of PostgreSQL wrote the folder.
type VersionError struct {
	Dir   string
	Major int   // major version that wrote the folder
	Found []int // major versions that are installed
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("%s was written by PostgreSQL %d, but only %v found: install postgresql-%d, or move the data with pg_upgrade or pg_dump (docs/reference/postgresql.md)",
		e.Dir, e.Major, e.Found, e.Major)
}

// brokenServerError says why the servers that were found do not run.
type brokenServerError struct {
	reasons []string
	missing *NotFoundError
}

func (e *brokenServerError) Error() string {
	return fmt.Sprintf("found a PostgreSQL server that does not run: %s; repair it, or set %s to another, or use --database-url",
		strings.Join(e.reasons, "; "), BinEnv)
}

func (e *brokenServerError) Unwrap() error { return e.missing }

// errNoServer says that a folder has no server at all.
var errNoServer = errors.New("no server in the folder")

// binaries is a folder with initdb and postgres.
type binaries struct {
	dir     string
	version string // for example "15.14"
	major   int
}

func (b binaries) path(name string) string { return filepath.Join(b.dir, name) }

// findBinaries finds the binaries for a cluster that the given major version wrote. 0 means
// a new cluster. If a folder is given explicitly, it searches only this folder.
func findBinaries(ctx context.Context, explicit, pgdata string, major int) (binaries, error) {
	if explicit == "" {
		explicit = os.Getenv(BinEnv)
	}
	folders := []string{explicit}
	if explicit == "" {
		folders = candidateBinDirs(ctx)
	}
	missing := &NotFoundError{Dir: explicit}
	broken := &brokenServerError{missing: missing}
	var found []int
	for _, dir := range folders {
		b, err := inspectBinaries(ctx, dir)
		switch {
		case ctx.Err() != nil:
			return binaries{}, ctx.Err()
		case errors.Is(err, errNoServer):
			continue
		case err != nil:
			if !slices.Contains(broken.reasons, err.Error()) { // a folder may be a candidate twice
				broken.reasons = append(broken.reasons, err.Error())
			}
		case b.major < MinMajor:
			missing.Older = append(missing.Older, b.version+" in "+dir)
		case major == 0 || b.major == major:
			return b, nil
		default:
			found = append(found, b.major)
		}
	}
	var unsuitable error = missing
	if len(found) > 0 {
		unsuitable = &VersionError{Dir: pgdata, Major: major, Found: found}
	} else if explicit == "" {
		unsuitable = withUnpackedServer(missing)
	}
	switch {
	case len(broken.reasons) == 0:
		return binaries{}, unsuitable
	case len(found) == 0 && len(missing.Older) == 0:
		return binaries{}, broken
	default: // the broken server may or may not have the right version
		return binaries{}, fmt.Errorf("%s. Apart from that, %w", broken.Error(), unsuitable)
	}
}

// candidateBinDirs lists the folders that may have a server, the best first.
func candidateBinDirs(ctx context.Context) []string {
	var dirs []string
	if out, err := exec.CommandContext(ctx, "pg_config", "--bindir").Output(); err == nil {
		dirs = append(dirs, strings.TrimSpace(string(out)))
	}
	for _, pattern := range []string{
		"/usr/lib/postgresql/*/bin", // install location on Debian and Ubuntu
		"/usr/pgsql-*/bin",          // PGDG packages for Red Hat
		"/usr/local/pgsql/bin",      // default install location of a source build
		"/opt/homebrew/opt/postgresql@*/bin",
		"/usr/local/opt/postgresql@*/bin",
		"/home/linuxbrew/.linuxbrew/opt/postgresql@*/bin",
		"/Applications/Postgres.app/Contents/Versions/*/bin",
		"/usr/libexec/postgresql*", // install location on Alpine Linux
	} {
		// The only error is a malformed pattern.
		matches, _ := filepath.Glob(pattern)
		slices.SortFunc(matches, func(a, b string) int { return firstNumber(b) - firstNumber(a) })
		dirs = append(dirs, matches...)
	}
	if path, err := exec.LookPath("postgres"); err == nil {
		// Resolve symlinks, because initdb is next to the real binary, not next to a link on the PATH.
		if target, err := filepath.EvalSymlinks(path); err == nil {
			path = target
		}
		dirs = append(dirs, filepath.Dir(path))
	}
	return dirs
}

// inspectBinaries asks the postgres program in a folder for its version.
func inspectBinaries(ctx context.Context, dir string) (binaries, error) {
	b := binaries{dir: dir}
	for _, name := range []string{"initdb", "postgres"} {
		_, err := exec.LookPath(b.path(name))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) || errors.Is(err, exec.ErrNotFound) {
			return b, errNoServer
		}
		if err != nil {
			return b, err
		}
	}
	out, err := exec.CommandContext(ctx, b.path("postgres"), "--version").Output()
	if err != nil {
		return b, fmt.Errorf("%s --version: %w%s", b.path("postgres"), err, explainFailure(err))
	}
	// The output looks like "postgres (PostgreSQL) 15.14 (Debian 15.14-0+deb12u1)".
	_, rest, _ := strings.Cut(string(out), "(PostgreSQL) ")
	words := strings.Fields(rest)
	if len(words) == 0 {
		return b, fmt.Errorf("unexpected version %q of %s", out, b.path("postgres"))
	}
	b.version = words[0]
	b.major = firstNumber(b.version)
	return b, nil
}

// explainFailure returns what is known about the failure of a program that exists, in parentheses, or "".
func explainFailure(err error) string {
	exit, ran := errors.AsType[*exec.ExitError](err)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return " (its loader or interpreter is missing, so it may be built for another system)"
	case !ran:
		return ""
	case strings.Contains(exit.Error(), "bad system call"): // SIGSYS, which not every system defines
		return " (a system call filter has killed it; in a systemd unit, set SystemCallErrorNumber=EPERM)"
	case len(exit.Stderr) > 0:
		return fmt.Sprintf(" (%.500s)", strings.Join(strings.Fields(string(exit.Stderr)), " "))
	default:
		return ""
	}
}

// firstNumber returns the first number in a string, or 0 if there is none.
func firstNumber(s string) int {
	start := strings.IndexAny(s, "0123456789")
	if start < 0 {
		return 0
	}
	s = s[start:]
	if end := strings.IndexFunc(s, func(r rune) bool { return r < '0' || r > '9' }); end >= 0 {
		s = s[:end]
	}
	// Ignore the error: only a number too long to be a version can cause one.
	n, _ := strconv.Atoi(s)
	return n
}
