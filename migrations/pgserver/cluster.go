package pgserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"leat/eventstore/safefile"
)

// maxSocketDirLength is the maximum length of the socket folder's path: the size of sun_path
// without the name of the socket file and the final null byte. The smallest sun_path has
// 104 bytes (macOS).
const maxSocketDirLength = 104 - len("/.s.PGSQL.65535.lock") - 1

// Path of an open folder on Linux. A process can use it even if it may not enter the
// parents of the folder.
const (
	procFDDir   = "/proc/self/fd"
	dirHandleFD = "3" // the first of exec.Cmd's ExtraFiles
)

// cluster is a data folder with its settings.
type cluster struct {
	dir       string
	pgdata    string
	socketDir string
	password  string
	major     int    // major version that wrote pgdata; 0 if there is no pgdata yet
	osUser    osUser // the user that runs the server
	noSync    bool   // for tests, whose data need not survive a power cut
	restoring bool   // Restore is filling the cluster

	// dirHandle is an open descriptor of the data folder. It is set if the server's OS user cannot enter a parent folder,
	// and so cannot use the path.
	dirHandle *os.File
}

// inspectCluster looks at a data folder without changing it.
func inspectCluster(dir string) (cluster, error) {
	c := cluster{dir: dir, pgdata: filepath.Join(dir, "pgdata")}
	text, err := os.ReadFile(filepath.Join(c.pgdata, "PG_VERSION"))
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return c, fmt.Errorf("read data folder: %w", err)
	default:
		if c.major = firstNumber(string(text)); c.major == 0 {
			return c, fmt.Errorf("%s has no readable PG_VERSION", c.pgdata)
		}
	}
	c.osUser, err = serverOSUser(dir)
	return c, err
}

// makeDir makes the folder, and makes the server's user its owner.
func (c *cluster) makeDir(ctx context.Context, bin binaries) error {
	if err := safefile.MkdirAll(filepath.Dir(c.dir), 0o755); err != nil {
		return err
	}
	if err := safefile.MkdirAll(c.dir, 0o700); err != nil {
		return err
	}
	if err := c.osUser.chown(c.dir); err != nil {
		return err
	}
	if err := os.Chmod(c.dir, 0o700); err != nil {
		return err
	}
	return c.checkAccess(ctx, bin)
}

// checkAccess checks that the account can run the server and enter the folder. Root's home
// is closed to other users. On Linux, the account can reach a folder in it through an open
// handle.
func (c *cluster) checkAccess(ctx context.Context, bin binaries) error {
	probe := func(dir string) error {
		cmd := exec.CommandContext(ctx, bin.path("postgres"), "--version")
		cmd.Dir = dir
		c.osUser.setCommandUser(cmd)
		return cmd.Run()
	}
	if err := probe("/"); err != nil {
		return fmt.Errorf("user %s must be able to run %s: %w", c.osUser.name, bin.path("postgres"), err)
	}
	err := probe(c.dir)
	if err == nil {
		return nil
	}
	if _, procErr := os.Stat(procFDDir); procErr != nil {
		return fmt.Errorf("user %s must be able to enter %s and its parent folders (chmod o+x): %w", c.osUser.name, c.dir, err)
	}
	c.dirHandle, err = os.Open(c.dir)
	return err
}

// command prepares a PostgreSQL program to run as the server's OS user. Paths in args must be translated with c.seen.
func (c *cluster) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = serverEnv()
	// A new container reuses pids, so a thread of this process may have that of a killed server. PostgreSQL would take it for
	// a running server, unless it is named as pg_ctl names its parent.
	stale := strconv.Itoa(readLockFile(filepath.Join(c.pgdata, "postmaster.pid")).pid)
	if _, err := os.Stat("/proc/self/task/" + stale); err == nil {
		cmd.Env = append(cmd.Env, "PG_GRANDPARENT_PID="+stale)
	}
	cmd.Dir = "/"
	c.osUser.setCommandUser(cmd)
	dieWithParent(cmd)
	if c.dirHandle != nil {
		cmd.ExtraFiles = []*os.File{c.dirHandle}
	}
	return cmd
}

// pathForSubprocess translates a path below dir into the form that a process started by command can access.
func (c *cluster) pathForSubprocess(path string) string {
	if c.dirHandle == nil {
		return path
	}
	return procFDDir + "/" + dirHandleFD + strings.TrimPrefix(path, c.dir)
}

// create runs initdb if there is no cluster yet. It also writes Leat's settings.
func (c *cluster) create(ctx context.Context, bin binaries, log *slog.Logger) error {
	if c.major == 0 {
		log.Info("creating a PostgreSQL data folder", "version", bin.version, "data", c.dir)
		if err := c.initdb(ctx, bin); err != nil {
			return fmt.Errorf("create data folder %s: %w", c.dir, err)
		}
		c.major = bin.major
	}
	if err := c.adoptExternalCluster(log); err != nil {
		return err
	}
	password, err := os.ReadFile(c.passwordFile())
	if err != nil {
		return err
	}
	c.password = strings.TrimSpace(string(password))
	disk, _, err := diskSpace(c.dir)
	if err != nil {
		return err
	}
	return c.writeFile(filepath.Join(c.pgdata, "leat.conf"), defaultConf(disk, runtime.GOOS))
}

func (c *cluster) passwordFile() string { return filepath.Join(c.dir, "password") }

func (c *cluster) draftDir() string { return c.pgdata + ".new" }

// initdb makes the cluster in another folder, and renames the folder at the end. So there
// is either a complete cluster or none.
func (c *cluster) initdb(ctx context.Context, bin binaries) error {
	// A used folder keeps its password, because its earlier cluster may be put back.
	earlier, _ := os.ReadFile(c.passwordFile()) // a file that cannot be read is replaced
	if c.lastPort() == 0 {
		earlier = nil
	}
	if err := c.writeFile(c.passwordFile(), cmp.Or(strings.TrimSpace(string(earlier)), rand.Text())+"\n"); err != nil {
		return err
	}
	half := c.draftDir()
	if err := os.RemoveAll(half); err != nil {
		return err
	}
	args := []string{
		"--pgdata", c.pathForSubprocess(half), "--username", superuserName, "--pwfile", c.pathForSubprocess(c.passwordFile()),
		"--auth-local", "trust", "--auth-host", "scram-sha-256",
		"--encoding", "UTF8", "--locale", "C", "--data-checksums",
	}
	if c.noSync {
		args = append(args, "--no-sync")
	}
	// Stay on one OS thread, because the kernel sends the parent-death signal when the forking thread ends (see
	// process.run). On that signal, initdb cleans up after itself.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := c.command(ctx, bin.path("initdb"), args...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("initdb: %w: %s", err, strings.TrimSpace(string(out)))
	}
	conf := filepath.Join(half, "postgresql.conf")
	made, err := os.ReadFile(conf)
	if err != nil {
		return err
	}
	if err := c.writeFile(conf, mainConf+sharedMemorySetting(string(made))); err != nil {
		return err
	}
	if err := c.markIfRestoring(half); err != nil {
		return err
	}
	return safefile.Rename(half, c.pgdata)
}

// writeFile writes a file that only the server's user can read, completely or not at all.
// If the file already has this text, it is not written, so that the server can start with a
// full disk.
func (c *cluster) writeFile(path, text string) error {
	if old, err := os.ReadFile(path); err == nil && string(old) == text {
		return nil
	}
	return safefile.Replace(path, func(file *os.File) error {
		_, err := file.WriteString(text)
		return errors.Join(err, c.osUser.chown(file.Name()))
	})
}

func (c *cluster) portFile() string { return filepath.Join(c.dir, "port") }

func (c *cluster) applicationFile() string { return filepath.Join(c.dir, "application.url") }

// wasUsed reports whether the folder has had a database. Both files are written only once there is one, so an interrupted
// first start leaves neither.
func (c *cluster) wasUsed() bool {
	return slices.ContainsFunc([]string{c.portFile(), c.applicationFile()}, func(file string) bool {
		_, err := os.Stat(file)
		return err == nil
	})
}

// lastPort returns the port of the last start, so that a database URL stays valid. It returns 0 if there is none.
func (c *cluster) lastPort() int {
	text, err := os.ReadFile(c.portFile())
	if port := firstNumber(string(text)); err == nil && port > 0 && port <= 65535 {
		return port
	}
	return 0
}

// makeSocketDir makes a folder with a short path, because sockets need one. Its name follows from the path of the
// data folder. So it stays the same, and replaces the folder of an owner that was killed.
func (c *cluster) makeSocketDir() error {
	name := fmt.Sprintf("leat-%x", sha256.Sum256([]byte(c.dir)))[:17]
	parents := []string{os.TempDir(), "/tmp"}
	if os.Geteuid() == 0 {
		parents = slices.Insert(parents, 0, "/run")
	}
	var errs []error
	for _, parent := range parents {
		dir := filepath.Join(parent, name)
		err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700))
		if err != nil { // another user owns a folder with this name, so use a random name
			dir, err = os.MkdirTemp(parent, "leat-")
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if len(dir) > maxSocketDirLength {
			errs = append(errs, fmt.Errorf("path too long: %s", dir), os.Remove(dir))
			continue
		}
		c.socketDir = dir
		return c.osUser.chown(dir)
	}
	return fmt.Errorf("make socket folder: %w", errors.Join(errs...))
}

// startPostgres starts the server process.
func (c *cluster) startPostgres(bin binaries, settings map[string]string, log *slog.Logger) (*process, error) {
	args := []string{"-D", c.pathForSubprocess(c.pgdata)}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		args = append(args, "-c", name+"="+settings[name])
	}
	// The server runs on after the context of its start has ended.
	cmd := c.command(context.Background(), bin.path("postgres"), args...)
	return startProcess(cmd, log)
}

// serverEnv is the environment of this process without variables that would influence the
// server or initdb.
//
// It also tells glibc to keep up to 16 MiB of memory that a session has freed. By default,
// glibc returns all memory above 128 KiB to the system. Then the pages for each batch of
// payloads have to be mapped again, which took a third of the CPU time of a claim of 100
// messages.
func serverEnv() []string {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "PG") || strings.HasPrefix(v, "LC_") || strings.HasPrefix(v, "LANG")
	})
	return append(env, "LC_ALL=C", "MALLOC_TRIM_THRESHOLD_=16777216", "MALLOC_TOP_PAD_=1048576")
}
