package pgserver_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(helperEnv); dir != "" {
		os.Exit(helper(dir))
	}
	dbtest.SkipSlowTiers()
	goleak.VerifyTestMain(m)
}

func config(dir string) pgserver.Config {
	return pgserver.Config{
		DataDir:  dir,
		Logger:   slog.New(slog.DiscardHandler),
		Settings: map[string]string{"fsync": "off", "shared_buffers": "16MB"},
	}
}

// tempDir returns a folder that the server's user can read, unlike t.TempDir.
func tempDir(t *testing.T) string {
	t.Helper()
	dir := dbtest.Folder(t)
	require.NoError(t, os.Chmod(dir, 0o755))
	return dir
}

func start(t *testing.T, cfg pgserver.Config) *pgserver.Server {
	t.Helper()
	s, err := pgserver.Start(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Stop(context.Background())) })
	return s
}

// ask runs a query that returns one text.
func ask(ctx context.Context, address, query string) (response string, err error) {
	conn, err := pgx.Connect(ctx, address)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, conn.Close(ctx)) }()
	err = conn.QueryRow(ctx, query).Scan(&response)
	return response, err
}

// keepWord stores a word, which requireWord looks for.
func keepWord(t *testing.T, address string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), address)
	require.NoError(t, err)
	_, err = conn.Exec(t.Context(), "create table kept as select 'here' as word")
	require.NoError(t, errors.Join(err, conn.Close(t.Context())))
}

func requireWord(t *testing.T, address string) {
	t.Helper()
	word, err := ask(t.Context(), address, "select word from kept")
	require.NoError(t, err)
	require.Equal(t, "here", word)
}

func alive(pid int) bool { return !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) }

func TestAccess(t *testing.T) {
	t.Parallel()
	s := start(t, config(tempDir(t)+"/data/postgres"))

	who, err := ask(t.Context(), s.URL(), "select current_user || '@' || current_database()")
	require.NoError(t, err)
	require.Equal(t, "leat@leat", who)
	level, err := ask(t.Context(), s.URL(), "show wal_level")
	require.NoError(t, err)
	require.Equal(t, "logical", level)

	_, err = ask(t.Context(), s.TCPURL(), "select 'in'")
	require.NoError(t, err, "the loopback port takes the password")
	wrong, err := url.Parse(s.TCPURL())
	require.NoError(t, err)
	wrong.User = url.UserPassword("leat", "wrong")
	_, err = ask(t.Context(), wrong.String(), "select 'in'")
	require.ErrorContains(t, err, "password authentication failed")

	socket, err := url.Parse(s.URL())
	require.NoError(t, err)
	info, err := os.Stat(socket.Query().Get("host"))
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o700), info.Mode().Perm())
	require.NoError(t, s.Stop(t.Context()))
	require.NoDirExists(t, socket.Query().Get("host"))
	require.False(t, alive(s.PID()))
}

func TestApplicationsStayOutOfTheSchemaLeat_System(t *testing.T) {
	t.Parallel()
	cfg, log := config(tempDir(t)), new(strings.Builder)
	cfg.Settings["log_statement"], cfg.Logger = "all", slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	s := start(t, cfg)
	answer := func(url, query string) string {
		t.Helper()
		text, err := ask(t.Context(), url, query)
		require.NoError(t, err)
		return text
	}
	run := func(statements string) {
		t.Helper()
		conn, err := pgx.Connect(t.Context(), s.URL())
		require.NoError(t, err)
		_, err = conn.Exec(t.Context(), statements)
		require.NoError(t, errors.Join(err, conn.Close(t.Context())))
	}
	const pathSQL = `select current_user || ' ' || current_schemas(false)::text`

	run(`create schema leat`) // as in the folder of an earlier release
	application, err := s.AdmitApplications(t.Context())
	require.NoError(t, err)
	require.Equal(t, "leat {leat,public}", answer(s.URL(), pathSQL), "existing tables stay reachable")
	require.Equal(t, "leat_application {public}", answer(application, pathSQL))
	file := filepath.Join(s.DataDir(), "application.url")
	info, err := os.Stat(file)
	require.NoError(t, err)
	require.Equal(t, fs.FileMode(0o600), info.Mode().Perm())

	run(`drop schema leat`) // as in a new folder
	again, err := s.AdmitApplications(t.Context())
	require.NoError(t, err)
	require.Equal(t, application, again)
	run(`create schema leat`)
	require.Equal(t, "leat {public,leat}", answer(s.URL(), pathSQL))

	require.NoError(t, os.Remove(file))
	rotated, err := s.AdmitApplications(t.Context())
	require.NoError(t, err)
	require.Equal(t, "leat_application {public}", answer(rotated, pathSQL))
	_, err = ask(t.Context(), application, pathSQL)
	require.ErrorContains(t, err, "password authentication failed")

	require.NoError(t, s.Stop(t.Context()))
	login, err := pgx.ParseConfig(rotated)
	require.NoError(t, err)
	require.Contains(t, log.String(), "alter role leat_application password")
	require.NotContains(t, log.String(), login.Password)
}

func TestDataAndOwnSettingsSurvive_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	s := start(t, config(dir))
	keepWord(t, s.URL())
	require.NoError(t, s.Stop(t.Context()))
	require.NoError(t, s.Stop(t.Context()), "twice is once")
	conf, err := os.OpenFile(filepath.Join(dir, "pgdata", "postgresql.conf"), os.O_APPEND|os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = conf.WriteString("work_mem = '7MB'\n")
	require.NoError(t, errors.Join(err, conf.Close()))

	s = start(t, config(dir))
	requireWord(t, s.URL())
	mem, err := ask(t.Context(), s.URL(), "show work_mem")
	require.NoError(t, err)
	require.Equal(t, "7MB", mem)
}

func TestSecondOwnerRefused_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	start(t, config(dir))
	_, err := pgserver.Start(t.Context(), config(dir))
	var locked *pgserver.LockedError
	require.ErrorAs(t, err, &locked)
	require.Equal(t, os.Getpid(), locked.PID)
	require.ErrorContains(t, err, fmt.Sprintf("in use by the process with pid %d", os.Getpid()))
}

func TestRunRestartsKilledServer_System(t *testing.T) {
	t.Parallel()
	s := start(t, config(tempDir(t)))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- s.Run(ctx) }()
	keepWord(t, s.URL())

	kills := map[string]func(){
		"postmaster":    func() { require.NoError(t, syscall.Kill(s.PID(), syscall.SIGKILL)) },
		"all processes": s.Kill,
	}
	for name, kill := range kills {
		before := s.Restarts()
		kill()
		require.Eventually(t, func() bool {
			word, err := ask(ctx, s.URL(), "select word from kept")
			return err == nil && word == "here" && s.Restarts() > before
		}, 20*time.Second, 20*time.Millisecond, name)
	}
	cancel()
	require.NoError(t, <-ended)
	require.True(t, alive(s.PID()), "Run leaves the server up")
}

func TestStopEndsRun_System(t *testing.T) {
	t.Parallel()
	s := start(t, config(tempDir(t)))
	ended := make(chan error)
	go func() { ended <- s.Run(t.Context()) }()
	require.NoError(t, s.Stop(t.Context()))
	require.NoError(t, <-ended)
	require.ErrorIs(t, s.Restart(t.Context()), pgserver.ErrStopped)
}

func TestKillAndRestart_System(t *testing.T) {
	t.Parallel()
	s := start(t, config(tempDir(t)))
	first := s.PID()
	s.Kill()
	_, err := ask(t.Context(), s.URL(), "select ''")
	require.Error(t, err)
	require.NoError(t, s.Restart(t.Context()))
	require.NoError(t, s.Restart(t.Context()), "a running server too")
	_, err = ask(t.Context(), s.URL(), "select ''")
	require.NoError(t, err)
	require.NotEqual(t, first, s.PID())
	require.Equal(t, 2, s.Restarts())
}

func TestOrphanIsStopped_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	require.NoError(t, start(t, config(dir)).Stop(t.Context()))
	pid, exited, err := pgserver.StartOrphan(t.Context(), dir)
	require.NoError(t, err)
	s := start(t, config(dir))
	require.NotEqual(t, pid, s.PID())
	<-exited
}

func TestOrphanIsStoppedWithoutProc_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	require.NoError(t, start(t, config(dir)).Stop(t.Context()))
	pid, exited, err := pgserver.StartOrphan(t.Context(), dir)
	require.NoError(t, err)
	pidFile, err := os.ReadFile(filepath.Join(dir, "pgdata", "postmaster.pid"))
	require.NoError(t, err)

	// Neither a copy of the folder nor the files of a crashed server, whose pid is in use again, get a process stopped.
	other := tempDir(t)
	pgdata := filepath.Join(other, "pgdata")
	require.NoError(t, os.Mkdir(pgdata, 0o700))
	crashed := fmt.Appendf(nil, "%d\n%s\n0\n5432\n%[2]s\n", pid, pgdata)
	require.NoError(t, os.WriteFile(filepath.Join(pgdata, ".s.PGSQL.5432.lock"), crashed, 0o600))
	for _, text := range [][]byte{pidFile, crashed} {
		require.NoError(t, os.WriteFile(filepath.Join(pgdata, "postmaster.pid"), text, 0o600))
		require.NoError(t, pgserver.StopOrphanWithoutProc(t.Context(), other))
		now, err := os.ReadFile(filepath.Join(dir, "pgdata", "postmaster.pid"))
		require.NoError(t, err)
		require.Contains(t, string(now), "\nready")
	}

	require.NoError(t, pgserver.StopOrphanWithoutProc(t.Context(), dir))
	select {
	case <-exited:
	case <-time.After(time.Minute):
		require.Fail(t, "the orphan still runs")
	}
	start(t, config(dir))
}

func TestStalePidFile_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	s := start(t, config(dir))
	s.Kill()
	require.FileExists(t, filepath.Join(dir, "pgdata", "postmaster.pid"))
	require.NoError(t, s.Stop(t.Context()))
	start(t, config(dir))
}

func TestInterruptedStart_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := pgserver.Start(ctx, config(dir))
	require.Error(t, err)
	require.NoDirExists(t, filepath.Join(dir, "pgdata"))
	start(t, config(dir))
}

func TestOnlyMacOSGetsItsSyncMethod(t *testing.T) {
	t.Parallel()
	require.Contains(t, pgserver.DefaultConf(0, "darwin"), "\nwal_sync_method = fsync_writethrough\n")
	require.NotContains(t, pgserver.DefaultConf(0, "linux"), "wal_sync_method")
}

func TestBadSetting_System(t *testing.T) {
	t.Parallel()
	cfg := config(tempDir(t))
	cfg.Settings["shared_buffers"] = "lots"
	_, err := pgserver.Start(t.Context(), cfg)
	require.ErrorContains(t, err, `invalid value for parameter "shared_buffers": "lots"`)
}

// The server keeps its address after a stop, so that other brokers and tools find it again.
func TestAddressIsKept_System(t *testing.T) {
	t.Parallel()
	cfg := config(tempDir(t))
	first := start(t, cfg)
	socket, port := first.URL(), first.TCPURL()
	require.NoError(t, first.Stop(t.Context()))
	again := start(t, cfg)
	require.Equal(t, []string{socket, port}, []string{again.URL(), again.TCPURL()})
	require.NoError(t, again.Stop(t.Context()))

	// An owner that was killed has left its socket folder, and another program has taken the port.
	address, err := url.Parse(port)
	require.NoError(t, err)
	taken, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address.Host)
	require.NoError(t, err)
	address, err = url.Parse(socket)
	require.NoError(t, err)
	folder := address.Query().Get("host")
	require.NoError(t, os.Mkdir(folder, 0o700))
	other := start(t, cfg)
	require.NotEqual(t, port, other.TCPURL())
	require.Contains(t, other.URL(), url.QueryEscape(folder))
	requireResponse(t, other.URL())
	requireResponse(t, other.TCPURL())
	socket = other.URL()
	require.NoError(t, errors.Join(taken.Close(), other.Stop(t.Context())))
	require.NoDirExists(t, folder)
	last := start(t, cfg)
	require.Equal(t, socket, last.URL(), "the new port is kept, too")

	// Another program takes the port during a restart.
	last.Kill()
	address, err = url.Parse(last.TCPURL())
	require.NoError(t, err)
	taken, err = new(net.ListenConfig).Listen(t.Context(), "tcp", address.Host)
	require.NoError(t, err)
	require.NoError(t, errors.Join(last.Restart(t.Context()), taken.Close()))
	requireResponse(t, socket)

	// The file has a number that is no port.
	require.NoError(t, last.Stop(t.Context()))
	require.NoError(t, os.WriteFile(filepath.Join(cfg.DataDir, "port"), []byte("99999\n"), 0o600))
	requireResponse(t, start(t, cfg).TCPURL())
}

func requireResponse(t *testing.T, address string) {
	t.Helper()
	_, err := ask(t.Context(), address, "select ''")
	require.NoError(t, err)
}

// While the server is down, Failure returns the reason.
func TestFailure_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	s := start(t, config(dir))
	require.NoError(t, s.Failure())
	conf := filepath.Join(dir, "pgdata", "postgresql.conf")
	good, err := os.ReadFile(conf)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(conf, append(good, "work_mem = lots\n"...), 0o600))
	ended := make(chan error)
	go func() { ended <- s.Run(t.Context()) }()
	s.Kill()
	require.Eventually(t, func() bool {
		err := s.Failure()
		return err != nil && strings.Contains(err.Error(), "configuration file")
	}, 20*time.Second, 20*time.Millisecond)
	require.NoError(t, os.WriteFile(conf, good, 0o600))
	require.Eventually(t, func() bool { return s.Failure() == nil }, 20*time.Second, 20*time.Millisecond)
	requireResponse(t, s.URL())
	require.NoError(t, s.Stop(t.Context()))
	require.NoError(t, <-ended)
}

// After a major upgrade, the cluster has the configuration of a plain initdb.
func TestUpgradedClusterNeedsThePassword_System(t *testing.T) {
	t.Parallel()
	ctx := context.WithoutCancel(t.Context())
	config := pgserver.Config{DataDir: dbtest.Folder(t), Settings: map[string]string{"fsync": "off"}, Logger: slog.New(slog.DiscardHandler)}
	server, err := pgserver.Start(ctx, config)
	require.NoError(t, err)
	conn, err := pgx.Connect(ctx, server.URL())
	require.NoError(t, err)
	_, err = conn.Exec(ctx, "alter role leat password null")
	require.NoError(t, err)
	require.NoError(t, conn.Close(ctx))
	require.NoError(t, server.Stop(ctx))
	for name, text := range map[string]string{
		"postgresql.conf": "work_mem = 5MB\n",
		"pg_hba.conf":     "local all all trust\nhost    all    all    127.0.0.1/32    trust\n",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(config.DataDir, "pgdata", name), []byte(text), 0o600))
	}

	server, err = pgserver.Start(ctx, config)
	require.NoError(t, err)
	defer func() { require.NoError(t, server.Stop(ctx)) }()
	_, err = pgx.Connect(ctx, server.TCPURL()+"?password=wrong")
	require.ErrorContains(t, err, "28P01")
	conn, err = pgx.Connect(ctx, server.TCPURL())
	require.NoError(t, err)
	defer conn.Close(ctx)
	var settings string
	require.NoError(t, conn.QueryRow(ctx, `select current_setting('work_mem') || ' ' || current_setting('autovacuum_naptime')`).Scan(&settings))
	require.Equal(t, "5MB 10s", settings)
}
