package pgserver

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/safefile"
)

// restoreMarker is a file in a cluster that is incomplete, which only Restore may start or remove. The data folder has
// one too, which counts only while there is no cluster: an operator may put another cluster there after a killed restore.
const restoreMarker = "unfinished-restore"

// Restore creates a cluster in a data folder that has none, and fills its database from a dump that pg_restore can read.
// It then calls finish, and stops the server. If a step fails, it removes what it has added to the folder. If the process
// is killed, Start refuses the folder until a restore has succeeded.
func Restore(ctx context.Context, cfg Config, dump string, finish func(*Server) error) error {
	file, err := os.Open(dump)
	if err != nil {
		return fmt.Errorf("read the dump: %w", err)
	}
	defer file.Close()
	input, err := dumpInput(file)
	if err == nil && input == nil {
		err = checkDumpFiles(ctx, dump)
	}
	if err != nil {
		return fmt.Errorf("read the dump %s: %w", dump, err)
	}
	before, _ := os.ReadDir(cfg.DataDir) // the start creates a missing folder, and reports an unreadable one
	s, err := start(ctx, cfg, true)
	if err != nil {
		return err
	}
	if err = s.loadWithRoles(ctx, file, input); err == nil {
		err = finish(s)
	}
	if err = errors.Join(err, s.Stop(context.WithoutCancel(ctx))); err == nil {
		err = safefile.Remove(filepath.Join(s.cluster.pgdata, restoreMarker))
	}
	if err != nil {
		if failed := s.cluster.discard(before); failed != nil {
			return errors.Join(err, failed)
		}
	}
	return errors.Join(err, safefile.Remove(filepath.Join(s.cluster.dir, restoreMarker)))
}

// dumpInput returns the standard input for pg_restore, or nil for a dump that is a directory.
func dumpInput(file *os.File) (io.Reader, error) {
	if info, err := file.Stat(); err != nil || info.IsDir() {
		return nil, err
	}
	input := bufio.NewReader(file)
	if head, _ := input.Peek(2); string(head) == "\x1f\x8b" {
		unpacked, err := gzip.NewReader(input)
		if err != nil {
			return nil, err
		}
		input = bufio.NewReader(unpacked)
	}
	switch head, _ := input.Peek(5); {
	case bytes.HasPrefix(bytes.TrimPrefix(head, []byte("\ufeff")), []byte("--")):
		return nil, errors.New("it is an SQL script: load it into any PostgreSQL with psql, and dump that with pg_dump -Fc")
	case bytes.HasPrefix(head, []byte("\xff\xfe")):
		return nil, errors.New("it was converted to UTF-16, as by > in PowerShell: write dumps with pg_dump -Fc -f FILE")
	}
	return input, nil
}

var missingRole = regexp.MustCompile(`ERROR:  role "(.+)" does not exist`)

// loadWithRoles starts over for each role that the dump cannot do without, such as one in a row security policy.
func (s *Server) loadWithRoles(ctx context.Context, file *os.File, input io.Reader) error {
	if _, err := s.AdmitApplications(ctx); err != nil {
		return err
	}
	locale, input, err := s.readLocale(ctx, file.Name(), input)
	if err != nil {
		return err
	}
	for {
		if locale, err = s.recreateDatabase(ctx, locale); err != nil {
			return err
		}
		err := s.load(ctx, file.Name(), input)
		if err == nil {
			return nil
		}
		role := missingRole.FindStringSubmatch(err.Error())
		if role == nil {
			return err
		}
		if _, pipe := file.Seek(0, io.SeekStart); pipe != nil {
			return fmt.Errorf("nothing was restored: the dump needs the role %s, and has to be read twice, so save it as a file", role[1])
		}
		if input, err = dumpInput(file); err != nil {
			return err
		}
		s.log.Warn("the dump needs a database role: creating it without login or rights, and starting over", "role", role[1])
		if err := s.execute(ctx, "create role "+pgx.Identifier{role[1]}.Sanitize()); err != nil {
			return err
		}
	}
}

// execute runs a statement outside of Leat's database.
func (s *Server) execute(ctx context.Context, statement string) error {
	conn, err := s.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	_, err = conn.Exec(ctx, statement)
	return err
}

// localeOptions matches the options of CREATE DATABASE that pg_dump writes for a locale.
var localeOptions = regexp.MustCompile(`(?m)^CREATE DATABASE .* ENCODING = '\w+'((?: (?:\w*LOCALE\w*|LC_\w+|ICU_RULES) = (?:\w+|(?:'[^']*')+))+)`)

// readLocale returns the locale of the dumped database, as options of CREATE DATABASE. A pipe cannot be read twice, so it also
// returns an input that begins with the table of contents again.
func (s *Server) readLocale(ctx context.Context, dump string, input io.Reader) (locale string, again io.Reader, err error) {
	if input != nil {
		var consumed bytes.Buffer
		again = io.MultiReader(&consumed, input)
		input = io.TeeReader(input, &consumed)
	}
	script, err := s.runPgRestore(ctx, dump, input, "--create", "--use-list", os.DevNull, "--file", "-")
	if err != nil {
		return "", nil, err
	}
	// Every dump lists its database. pg_restore takes a file with some kinds of damage to its header for an empty dump.
	if !bytes.Contains(script, []byte("\nCREATE DATABASE ")) {
		return "", nil, fmt.Errorf("nothing was restored: the dump %s is damaged: its table of contents lists no database", dump)
	}
	if options := localeOptions.FindSubmatch(script); options != nil {
		locale = string(bytes.TrimSpace(options[1]))
	}
	return locale, again, nil
}

// recreateDatabase replaces the database by an empty one with a locale. It returns that locale, or "" if the server lacks it.
func (s *Server) recreateDatabase(ctx context.Context, locale string) (string, error) {
	if err := s.execute(ctx, "drop database "+superuserName+" with (force)"); err != nil {
		return "", err
	}
	const createSQL = "create database " + superuserName + " template template0 "
	refusal := s.execute(ctx, createSQL+locale)
	if refusal == nil {
		return locale, nil
	}
	if err := s.execute(ctx, createSQL); err != nil {
		return "", err
	}
	s.log.Warn("the dump's locale is not available here, so the database gets the locale C: your own tables sort by bytes, "+
		"and ilike, lower and upper know only the letters of ASCII. If that matters, install the locale, and restore into a new folder",
		"locale", locale, "error", refusal)
	return "", nil
}

// load fills the database. A dump has no roles or tablespaces, so it leaves out what refers to them.
func (s *Server) load(ctx context.Context, dump string, input io.Reader) error {
	if _, err := s.AdmitApplications(ctx); err != nil {
		return err
	}
	_, err := s.runPgRestore(ctx, dump, input, "--exit-on-error", "--no-owner", "--no-acl", "--no-tablespaces", "--dbname", s.URL())
	return err
}

func (s *Server) runPgRestore(ctx context.Context, dump string, input io.Reader, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, s.bin.path("pg_restore"), args...)
	cmd.Env = serverEnv()
	cmd.Stdin = input
	if input == nil {
		cmd.Args = append(cmd.Args, "--", dump)
	}
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	switch {
	case err == nil || ctx.Err() != nil:
		return out, ctx.Err()
	case hasCrashed(err): // pg_restore does that on some damaged tables of contents
		fmt.Fprintf(&complaints, "pg_restore crashed (%v)", err)
	case complaints.Len() == 0:
		return nil, fmt.Errorf("pass the dump %s to pg_restore: %w", dump, err)
	}
	return nil, fmt.Errorf("nothing was restored: the dump %s is damaged, or PostgreSQL %s cannot load it: %s", dump, s.bin.version, bytes.TrimSpace(complaints.Bytes()))
}

// hasCrashed reports whether a program has ended by a fault of its own, as opposed to being killed.
func hasCrashed(err error) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok {
		return false
	}
	status, ok := exit.Sys().(syscall.WaitStatus)
	return ok && slices.Contains([]syscall.Signal{syscall.SIGSEGV, syscall.SIGBUS, syscall.SIGABRT}, status.Signal())
}

// checkRestore keeps a server from starting on an unfinished restore, and a restore from replacing any other cluster.
// For a restore, it sets the marker, and removes what an earlier attempt has left.
func (c *cluster) checkRestore() error {
	marked := c.pgdata
	if _, err := os.Lstat(c.pgdata); errors.Is(err, os.ErrNotExist) {
		marked = c.dir
	}
	_, err := os.Stat(filepath.Join(marked, restoreMarker))
	switch unfinished := err == nil; {
	case !c.restoring && unfinished:
		return fmt.Errorf("%s holds an unfinished restore: run leat restore --dump again", c.dir)
	case !c.restoring:
		return os.RemoveAll(filepath.Join(c.dir, restoreMarker))
	case marked == c.pgdata && !unfinished:
		return fmt.Errorf("%s already has a database: restore into a new data folder", c.dir)
	}
	c.major = 0
	if err := c.markIfRestoring(c.dir); err != nil {
		return err
	}
	return c.removeUnfinished()
}

func (c *cluster) markIfRestoring(dir string) error {
	if !c.restoring {
		return nil
	}
	return c.writeFile(filepath.Join(dir, restoreMarker), "Run leat restore --dump again.\n")
}

// removeUnfinished renames the cluster before it removes it, so that no part of it can stay in place without its marker.
func (c *cluster) removeUnfinished() error {
	if err := os.RemoveAll(c.draftDir()); err != nil {
		return err
	}
	if err := safefile.Rename(c.pgdata, c.draftDir()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.RemoveAll(c.draftDir())
}

// discard removes the cluster, and the server's other files unless they were there before.
func (c *cluster) discard(before []os.DirEntry) error {
	err := c.removeUnfinished()
	for _, name := range []string{"password", "port", "application.url", "lock"} {
		if !slices.ContainsFunc(before, func(e os.DirEntry) bool { return e.Name() == name }) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(c.dir, name)))
		}
	}
	return errors.Join(err, safefile.SyncDir(c.dir))
}
