package pgserver_test

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/migrations/pgserver"
)

// helperEnv names an environment variable. If it is set to a folder, the test binary starts and owns a server in that
// folder.
const helperEnv = "LEAT_TEST_PGSERVER_HELPER"

// helper prints the server's pid and URL, and waits for the end of its input.
func helper(dir string) int {
	if err := reusePID(dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	s, err := pgserver.Start(context.Background(), config(dir))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	fmt.Println(s.PID(), s.URL())
	_, _ = os.Stdin.Read(make([]byte, 1)) // blocks until the test closes stdin
	if err := s.Stop(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// reusePID fills in an empty pid file, as if a thread of this process had got the pid of a killed server.
func reusePID(dir string) error {
	file := filepath.Join(dir, "pgdata", "postmaster.pid")
	threads, _ := os.ReadDir("/proc/self/task") // only Linux numbers threads like processes
	for _, thread := range threads {
		if info, err := os.Stat(file); err == nil && info.Size() == 0 && thread.Name() != strconv.Itoa(os.Getpid()) {
			return os.WriteFile(file, []byte(thread.Name()+"\n"+filepath.Dir(file)+"\n"), 0o600)
		}
	}
	return nil
}

// startHelper runs the helper, and returns the pid and URL of its server.
func startHelper(t *testing.T, program, dir string, cred *syscall.Credential) (cmd *exec.Cmd, end func() error, pid int, address string) {
	t.Helper()
	cmd = exec.CommandContext(t.Context(), program)
	cmd.Env = append(os.Environ(), helperEnv+"="+dir)
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: cred}
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	first, address, _ := strings.Cut(strings.TrimSpace(line), " ")
	pid, err = strconv.Atoi(first)
	require.NoError(t, err)
	end = func() error {
		if err := in.Close(); err != nil {
			return err
		}
		return cmd.Wait()
	}
	return cmd, end, pid, address
}

func TestParentKilled_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	cmd, _, pid, address := startHelper(t, os.Args[0], dir, nil)
	keepWord(t, address)
	_, err := pgserver.Start(t.Context(), config(dir))
	require.ErrorContains(t, err, "in use by the process with pid "+strconv.Itoa(cmd.Process.Pid))

	require.NoError(t, cmd.Process.Kill())
	require.Error(t, cmd.Wait())
	require.Eventually(t, func() bool { return !alive(pid) }, 20*time.Second, 10*time.Millisecond)
	s := start(t, config(dir))
	requireWord(t, s.URL())
}

// A killed server stays in the process list until its parent process has read its exit
// status. The next start waits for that.
func TestKilledServerIsStillListed_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	s := start(t, config(dir))
	keepWord(t, s.URL())
	require.NoError(t, s.Stop(t.Context()))
	info, err := os.Stat(dir)
	require.NoError(t, err)
	owner := info.Sys().(*syscall.Stat_t)
	dead := exec.CommandContext(t.Context(), "sleep", "1000")
	dead.SysProcAttr = &syscall.SysProcAttr{}
	if os.Geteuid() == 0 {
		dead.SysProcAttr.Credential = &syscall.Credential{Uid: owner.Uid, Gid: owner.Gid}
	}
	require.NoError(t, dead.Start())
	require.NoError(t, dead.Process.Kill())
	pidFile := filepath.Join(dir, "pgdata", "postmaster.pid")
	require.NoError(t, os.WriteFile(pidFile, fmt.Appendf(nil, "%d\n%s\n", dead.Process.Pid, filepath.Dir(pidFile)), 0o600))
	require.NoError(t, os.Chown(pidFile, int(owner.Uid), int(owner.Gid)))

	waiting := &waitingLog{Handler: slog.DiscardHandler, seen: make(chan struct{})}
	cfg := config(dir)
	cfg.Logger = slog.New(waiting)
	go func() {
		select {
		case <-waiting.seen:
		case <-t.Context().Done():
		}
		_ = dead.Wait() // the process was killed
	}()
	s = start(t, cfg)
	requireWord(t, s.URL())
	<-waiting.seen
}

// waitingLog signals when the log has a message about waiting.
type waitingLog struct {
	slog.Handler
	once sync.Once
	seen chan struct{}
}

func (w *waitingLog) Enabled(context.Context, slog.Level) bool { return true }

func (w *waitingLog) Handle(_ context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "waiting until a killed PostgreSQL server") {
		w.once.Do(func() { close(w.seen) })
	}
	return nil
}

// The server also works for a non-root user. In some environments, root runs all other tests.
func TestNormalUser_System(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("all tests do")
	}
	nobody, err := user.Lookup("nobody")
	require.NoError(t, err)
	uid, err := strconv.Atoi(nobody.Uid)
	require.NoError(t, err)
	gid, err := strconv.Atoi(nobody.Gid)
	require.NoError(t, err)
	dir := tempDir(t)
	require.NoError(t, os.Chown(dir, uid, gid))
	// Copy the test binary, because other users cannot read its folder.
	program := filepath.Join(dir, "program")
	text, err := os.ReadFile(os.Args[0])
	require.NoError(t, err)
	writeProgram(t, program, text)
	cred := &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}

	data := filepath.Join(dir, "data")
	_, end, _, address := startHelper(t, program, data, cred)
	_, err = ask(t.Context(), address, "select ''")
	require.NoError(t, err)
	require.NoError(t, end())

	t.Run("then root", func(t *testing.T) {
		start(t, config(data))
		info, err := os.Stat(data)
		require.NoError(t, err)
		require.Equal(t, uint32(uid), info.Sys().(*syscall.Stat_t).Uid, "the folder stays the user's")
	})
	if runtime.GOOS == "linux" { // as in a container that was killed: see reusePID
		pidFile := filepath.Join(data, "pgdata", "postmaster.pid")
		require.NoError(t, os.WriteFile(pidFile, nil, 0o600))
		require.NoError(t, os.Chown(pidFile, uid, gid))
	}
	_, end, _, _ = startHelper(t, program, data, cred)
	require.NoError(t, end())
}

// The server works in a folder whose parent is closed to other users, like root's home.
func TestClosedParent_System(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("NOT CHECKED: needs root")
	}
	parent := tempDir(t)
	require.NoError(t, os.Chmod(parent, 0o700))
	dir := filepath.Join(parent, "data")
	if runtime.GOOS != "linux" {
		_, err := pgserver.Start(t.Context(), config(dir))
		require.ErrorContains(t, err, "must be able to enter "+dir)
		return
	}
	s := start(t, config(dir))
	keepWord(t, s.URL())
	s.Kill()
	require.NoError(t, s.Restart(t.Context()))
	require.NoError(t, s.Stop(t.Context()))
	s = start(t, config(dir))
	requireWord(t, s.URL())
}
