package pgserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/pgsession"
)

// superuserName names the superuser and the database of the server.
const superuserName = "leat"

// Config says where and how a server runs. Only DataDir is required.
type Config struct {
	// DataDir is created if it does not exist. If this process is root, the server's user
	// must be able to enter all parents (mode o+x), except on Linux.
	DataDir string
	// BinDir has initdb and postgres. Default: LEAT_POSTGRES_BIN, then pg_config, the usual
	// folders (newest version first), and the PATH.
	BinDir string
	// Logger gets the server's log. Default: slog.Default().
	Logger *slog.Logger
	// Settings are further server settings. They win over all others.
	Settings map[string]string
	// ReplaceLost allows a new, empty database in a folder that has lost its own. It is for a caller that then restores a backup.
	ReplaceLost bool
}

// Server is a running PostgreSQL server.
type Server struct {
	cfg      Config
	log      *slog.Logger
	bin      binaries
	cluster  cluster
	lock     *folderLock
	port     int
	closing  chan struct{} // closed by Stop, ends Run
	stopOnce sync.Once
	stopErr  error
	exitErr  atomic.Pointer[error] // why the server exited; nil while it is running

	mu       sync.Mutex // guards the next fields; held while the child is replaced
	child    *process
	restarts int
}

// Start runs a server on the data folder, which it makes if necessary. It returns when the
// database accepts connections. The context bounds only the start, which may take long
// after a crash. The error may be a *NotFoundError, a *VersionError or a *LockedError. A folder that has lost its
// database is refused.
func Start(ctx context.Context, cfg Config) (*Server, error) { return start(ctx, cfg, false) }

func start(ctx context.Context, cfg Config, restoring bool) (*Server, error) {
	dir, err := filepath.Abs(cfg.DataDir)
	if err != nil {
		return nil, err
	}
	cfg.DataDir = dir
	if cfg.Logger == nil {
		cfg.Logger = slog.Default()
	}
	s := &Server{cfg: cfg, log: cfg.Logger, closing: make(chan struct{})}
	if err := s.lockAndPrepareDir(ctx, restoring); err != nil {
		return nil, errors.Join(err, s.releaseDirs())
	}
	if err := s.startOnAvailablePort(ctx); err != nil {
		s.stopChild(context.WithoutCancel(ctx), s.child)
		return nil, errors.Join(fmt.Errorf("start PostgreSQL %s on %s: %w", s.bin.version, dir, err), s.releaseDirs())
	}
	s.log.Info("started PostgreSQL", "version", s.bin.version, "data", dir, "port", s.port, "pid", s.PID())
	return s, nil
}

// lockAndPrepareDir locks the folder, and prepares it for the server.
func (s *Server) lockAndPrepareDir(ctx context.Context, restoring bool) (err error) {
	s.cluster, err = inspectCluster(s.cfg.DataDir)
	if err != nil {
		return err
	}
	// Look for the binaries before writing any file, so that nothing is left behind on a machine without PostgreSQL.
	s.bin, err = findBinaries(ctx, s.cfg.BinDir, s.cluster.pgdata, s.cluster.major)
	if err != nil {
		return err
	}
	if err := s.cluster.makeDir(ctx, s.bin); err != nil {
		return err
	}
	if s.lock, err = lockFolder(&s.cluster); err != nil {
		return err
	}
	if err := s.reloadCluster(ctx); err != nil {
		return err
	}
	if err := s.stopOrphan(ctx, isPostgresInDir); err != nil {
		return err
	}
	s.cluster.restoring = restoring
	if err := s.cluster.checkRestore(); err != nil {
		return err
	}
	if s.cluster.major == 0 {
		if err := s.refuseIfUsed("pgdata is missing or incomplete"); err != nil {
			return err
		}
	}
	s.cluster.noSync = s.cfg.Settings["fsync"] == "off"
	if err := s.cluster.create(ctx, s.bin, s.log); err != nil {
		return err
	}
	if err := s.cluster.makeSocketDir(); err != nil {
		return err
	}
	return s.lock.writePID()
}

// refuseIfUsed keeps an empty database from taking the place of a lost one. It would have no users, and so be open to every
// local program.
func (s *Server) refuseIfUsed(loss string) error {
	if s.cfg.ReplaceLost || s.cluster.restoring || !s.cluster.wasUsed() {
		return nil
	}
	return fmt.Errorf("the data folder %s has lost its database: %s. Put the original pgdata back, or restore a backup with leat restore. "+
		"To start over, without messages or users, move the folder away", s.cluster.dir, loss)
}

// reloadCluster reads the folder again, because another process may have made the cluster
// before this one got the lock.
func (s *Server) reloadCluster(ctx context.Context) (err error) {
	now, err := inspectCluster(s.cfg.DataDir)
	if err != nil {
		return err
	}
	s.cluster.major = now.major
	if s.cluster.major != 0 && s.cluster.major != s.bin.major {
		s.bin, err = findBinaries(ctx, s.cfg.BinDir, s.cluster.pgdata, s.cluster.major)
	}
	return err
}

// staleProcessTimeout is how long a start waits for the remaining processes of a killed server. staleLockMessages are the server's
// messages about them: a dead process that is still listed, or backends that still hold shared memory.
const staleProcessTimeout = 30 * time.Second

var staleLockMessages = []string{`lock file "postmaster.pid" already exists`, memoryInUseMessage}

// startOnAvailablePort uses the last port of the server, or another port if that is in use. It tries
// several ports: another program may take a free port before the server binds it.
func (s *Server) startOnAvailablePort(ctx context.Context) (err error) {
	deadline := time.Now().Add(staleProcessTimeout)
	waited := false
	last := s.cluster.lastPort()
	s.port = last
	for ports := 4; ; {
		if s.port == 0 {
			if s.port, err = freePort(ctx); err != nil {
				return err
			}
		}
		if err = s.startChild(ctx, true); err == nil {
			if last != 0 && last != s.port {
				s.log.Warn("another program uses the port of PostgreSQL, which has another port now", "old", last, "port", s.port)
			}
			if err := s.createDatabase(ctx); err != nil { // first, because the port file marks the folder as used
				return err
			}
			if err := s.cluster.writeFile(s.cluster.portFile(), strconv.Itoa(s.port)+"\n"); err != nil {
				s.log.Warn("PostgreSQL will have another port at the next start", "error", err)
			}
			return nil
		}
		said := err.Error()
		left := slices.ContainsFunc(staleLockMessages, func(words string) bool { return strings.Contains(said, words) })
		switch {
		case portIsTaken(err) && ports > 1:
			ports--
			s.port = 0
		case left && time.Now().Before(deadline):
			if !waited {
				s.log.Warn("waiting until a killed PostgreSQL server has ended", "error", err)
				waited = true
			}
			if !s.sleep(ctx, 250*time.Millisecond) {
				return err
			}
		default:
			return err
		}
	}
}

// URL returns the libpq URL of database leat over the private socket. It stays the same
// when the server restarts, and when another process starts the server again.
func (s *Server) URL() string { return s.url(superuserName) }

func (s *Server) url(database string) string {
	query := url.Values{"host": {s.cluster.socketDir}, "port": {strconv.Itoa(s.port)}}
	return (&url.URL{Scheme: "postgres", User: url.User(superuserName), Path: "/" + database, RawQuery: query.Encode()}).String()
}

// TCPURL returns the libpq URL of database leat over the loopback port, with the password.
// It is for tools that run as another user.
func (s *Server) TCPURL() string {
	host := net.JoinHostPort("127.0.0.1", strconv.Itoa(s.port))
	return (&url.URL{Scheme: "postgres", User: url.UserPassword(superuserName, s.cluster.password), Host: host, Path: "/" + superuserName}).String()
}

// DataDir returns the folder of the server.
func (s *Server) DataDir() string { return s.cfg.DataDir }

// Version returns the version of the server, for example "15.14".
func (s *Server) Version() string { return s.bin.version }

// PID returns the process id of the server, or of the last server if none runs.
func (s *Server) PID() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.child.pid()
}

// Restarts returns how often the server was restarted.
func (s *Server) Restarts() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.restarts
}

// Space returns the size of the disk with the data folder, and its free part, in bytes. Both
// are 0 on systems where that is not known.
func (s *Server) Space() (total, free int64, err error) { return diskSpace(s.cfg.DataDir) }

// SpaceIsExact reports whether Space counts all the free space. macOS leaves out purgeable files, such as local snapshots,
// which it deletes when the space is needed.
func (s *Server) SpaceIsExact() bool { return freeSpaceIsExact }

// startChild starts the server process and waits until it accepts connections. The caller
// holds mu, or no other goroutine knows s yet. Without loopback, the server listens only on its socket.
func (s *Server) startChild(ctx context.Context, loopback bool) error {
	err := s.tryStartChild(ctx, loopback)
	if memoryIsInUse(err) && s.endOrphanedSessions(ctx) {
		err = s.tryStartChild(ctx, loopback)
	}
	if memoryIsInUse(err) {
		return fmt.Errorf("%w; to find these processes, run as root: lsof %q", err, s.cluster.pgdata)
	}
	return err
}

func (s *Server) tryStartChild(ctx context.Context, loopback bool) error {
	child, err := s.cluster.startPostgres(s.bin, s.settings(loopback), s.log)
	if err != nil {
		return err
	}
	s.child = child
	return s.waitReady(ctx, child)
}

// settings returns the fixed server settings, which no configuration file may change, overlaid with Config.Settings.
func (s *Server) settings(loopback bool) map[string]string {
	all := map[string]string{
		"port":                    strconv.Itoa(s.port),
		"listen_addresses":        "127.0.0.1",
		"unix_socket_directories": s.cluster.socketDir,
		"unix_socket_permissions": "0700",
		"wal_level":               "logical",
		"logging_collector":       "off",
		"log_destination":         "stderr",
		"log_line_prefix":         "",
	}
	if !loopback {
		s.log.Warn("loopback port of PostgreSQL is taken, serving the socket only", "port", s.port)
		all["listen_addresses"] = ""
	}
	// PostgreSQL cannot tell its own crash from a restored snapshot, but its supervisor can (eventstore/server_start.sql).
	if justWrittenInPlace(filepath.Join(s.cluster.pgdata, "pg_wal")) {
		all["leat.same_disk"] = "on"
	}
	maps.Copy(all, s.cfg.Settings)
	return all
}

// waitReady waits until the server accepts connections. After a crash, the server first
// replays its log.
func (s *Server) waitReady(ctx context.Context, child *process) error {
	started := time.Now()
	notice := started.Add(5 * time.Second)
	for {
		conn, err := s.connect(ctx)
		if err == nil {
			return conn.Close(ctx)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for connections: %w", ctx.Err())
		case <-s.closing:
			return ErrStopped
		case <-child.exited:
			return child.exitError()
		case <-time.After(20 * time.Millisecond):
		}
		if now := time.Now(); now.After(notice) {
			s.log.Info("waiting for PostgreSQL to accept connections", "since", now.Sub(started).Round(time.Second), "error", err)
			notice = now.Add(10 * time.Second)
		}
	}
}

func (s *Server) connect(ctx context.Context) (*pgx.Conn, error) {
	config, err := pgsession.Parse(s.url("postgres"))
	if err != nil {
		return nil, err
	}
	return config.Connect(ctx, "leat start")
}

// createDatabase creates the database of a new cluster.
func (s *Server) createDatabase(ctx context.Context) error {
	conn, err := s.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if err := s.cluster.ensurePassword(ctx, conn); err != nil {
		return err
	}
	var exists bool
	err = conn.QueryRow(ctx, `select exists (select from pg_database where datname = $1)`, superuserName).Scan(&exists)
	if err != nil || exists {
		return err
	}
	if err := s.refuseIfUsed("the cluster in pgdata has no database " + superuserName); err != nil {
		return err
	}
	_, err = conn.Exec(ctx, "create database "+superuserName)
	return err
}

// releaseDirs unlocks the folder, and removes the socket folder.
func (s *Server) releaseDirs() error {
	var errs []error
	if s.cluster.socketDir != "" {
		errs = append(errs, os.RemoveAll(s.cluster.socketDir))
	}
	if s.cluster.dirHandle != nil {
		errs = append(errs, s.cluster.dirHandle.Close())
	}
	if s.lock != nil {
		errs = append(errs, s.lock.release())
	}
	return errors.Join(errs...)
}

func freePort(ctx context.Context) (int, error) {
	var config net.ListenConfig
	l, err := config.Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return 0, err
	}
	return l.Addr().(*net.TCPAddr).Port, l.Close()
}

// portIsTaken reports whether a server has ended because it could not bind its loopback port.
func portIsTaken(err error) bool {
	return err != nil && strings.Contains(err.Error(), "could not create any TCP/IP sockets")
}
