package compare

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"leat/api/client"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
	"leat/migrations/pgserver"
)

// arena starts the servers of make compare when they are first needed.
type arena struct {
	b       *contained
	servers map[string]*contestant
}

// contestant is a server, with the ways to reach it.
type contestant struct {
	pid         int // root of the server's process tree
	http        *client.Client
	httpAddress string
	amqp        string
	nats        string
	pool        *pgxpool.Pool
	databaseURL string

	standbyLink, applicationLink *slowLink // only at a distance

	samples      []auditSample     // what the audit queries ask about
	loadKey      bench.PublishFunc // loads one of the stored entities
	statementLog string            // PostgreSQL's log file
	program      string            // the broker to start for each turn

	filled   bool            // it has the messages of the workloads that read
	exportTo domain.Position // the end of those that are exported

	// Counters at the end of the last turn.
	history      historyWork
	transactions float64
	countedAt    time.Time
}

func (c *contestant) applicationRoundTrips() int64 {
	if c.applicationLink == nil {
		return 0
	}
	return c.applicationLink.roundTrips.Load()
}

// contained is a benchmark in which a failed assertion ends only the current call of try.
type contained struct {
	testing.TB
	ctx      context.Context //nolint:containedctx // as in testing.B
	cleanups []func()
}

func (c *contained) Context() context.Context { return c.ctx }
func (c *contained) Cleanup(f func())         { c.cleanups = append(c.cleanups, f) }
func (c *contained) FailNow()                 { runtime.Goexit() }

func (c *contained) Errorf(format string, args ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", args...) // a benchmark would report it only at its end
	c.Fail()
}

func (c *contained) try(f func()) (ok bool) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
		ok = true
	}()
	<-done
	return ok
}

func (c *contained) cleanUp() {
	for _, f := range slices.Backward(c.cleanups) {
		c.try(f)
	}
}

// serverOf returns the server of a contender, such as "amqp" or "fifo-release".
func (a *arena) serverOf(workload, contender string) *contestant {
	name, program := "leat", *compareLeat
	way, released := strings.CutSuffix(contender, "-release")
	if released {
		name, program = "release", *compareRelease
	}
	start := map[string]func() *contestant{
		"postgresql": func() *contestant { return a.startPostgreSQL(nil) },
		"rabbitmq":   a.startRabbitMQ,
		"jetstream":  a.startNATS,
		"messagedb":  a.startMessageDB,
		"log-1x":     func() *contestant { return a.startAudited(program, auditOrders) },
		"log-10x":    func() *contestant { return a.startAudited(program, 10*auditOrders) },
	}[way]
	switch {
	case start != nil:
		name = contender
	case scenarioNamed(workload).commit > 0:
		start = func() *contestant { return a.startDistant(program) }
	case workload == "archiving":
		start = func() *contestant { return a.startUnarchived(program, workloadNamed(workload).Config) }
	case workload == "history":
		start = func() *contestant { return a.startProfiled(program) }
	default:
		start = func() *contestant { return a.startLeat(program) }
	}
	if _, tried := a.servers[name]; !tried {
		a.servers[name] = nil // stays if the start fails
		a.servers[name] = start()
	}
	require.NotNil(a.b, a.servers[name], "%s has not started", name)
	return a.servers[name]
}

// folder is in TMPDIR, as RabbitMQ's is, so that all servers sync to the same disk.
func (a *arena) folder() string {
	dir, err := os.MkdirTemp("", "leat-compare-")
	require.NoError(a.b, err)
	a.b.Cleanup(func() { require.NoError(a.b, os.RemoveAll(dir)) })
	require.NoError(a.b, os.Chmod(dir, 0o755))
	return dir
}

// startLeat runs a broker as make run does: with an embedded PostgreSQL, and a signing key that turns sealing on.
func (a *arena) startLeat(program string, flags ...string) *contestant {
	b, web, amqp := a.b, a.freeAddress(), a.freeAddress()
	cmd := exec.Command(program, "serve", "--listen", web, "--amqp", amqp, "--log-level", "error")
	cmd.Args = append(cmd.Args, flags...)
	cmd.Dir, cmd.Stderr = a.folder(), os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	// Settings such as LEAT_DATABASE_URL must not lead the load to a database of the user's.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "LEAT_") && !strings.HasPrefix(v, pgserver.BinEnv+"=")
	})
	require.NoError(b, cmd.Start())
	b.Cleanup(func() {
		require.NoError(b, cmd.Process.Signal(syscall.SIGTERM))
		require.NoError(b, cmd.Wait())
	})
	broker, err := client.New("http://"+web, client.Options{})
	require.NoError(b, err)
	b.Cleanup(broker.Close)
	require.Eventually(b, func() bool {
		_, err := broker.Channels(b.Context())
		return err == nil
	}, time.Minute, 100*time.Millisecond, "%s does not start", program)
	if len(flags) == 0 {
		require.FileExists(b, filepath.Join(cmd.Dir, "data", "signing.key"))
	}
	status, err := broker.Status(b.Context())
	require.NoError(b, err)
	require.NotEmpty(b, status.DatabaseURL)
	return &contestant{pid: cmd.Process.Pid, http: broker, httpAddress: web, databaseURL: status.DatabaseURL, amqp: "amqp://guest:guest@" + amqp}
}

// connect opens a session in a broker's embedded PostgreSQL.
func (a *arena) connect(on *contestant, database string) *pgx.Conn {
	config, err := pgx.ParseConfig(on.databaseURL)
	require.NoError(a.b, err)
	config.Database = database
	conn, err := pgx.ConnectConfig(a.b.Context(), config)
	require.NoError(a.b, err)
	return conn
}

func (a *arena) freeAddress() string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(a.b, err)
	defer listener.Close()
	return listener.Addr().String()
}

// startPostgreSQL runs a server with the settings of the embedded one, and the given ones.
func (a *arena) startPostgreSQL(settings map[string]string) *contestant {
	b := a.b
	server, err := pgserver.Start(b.Context(), pgserver.Config{
		DataDir: filepath.Join(a.folder(), "data"), Logger: slog.New(slog.DiscardHandler), Settings: settings,
	})
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, server.Stop(context.Background())) })
	config, err := pgxpool.ParseConfig(server.URL())
	require.NoError(b, err)
	config.MaxConns = 16
	config.ConnConfig.RuntimeParams["enable_seqscan"] = "off" // force index scans: the tables are too new to have planner statistics
	config.ConnConfig.RuntimeParams["search_path"] = "public, message_store"
	pool, err := pgxpool.NewWithConfig(b.Context(), config)
	require.NoError(b, err)
	b.Cleanup(pool.Close)
	return &contestant{pid: server.PID(), pool: pool}
}

// startRabbitMQ runs .ci/rabbitmq with a command that prints how to reach the server, and ends when its input is closed.
func (a *arena) startRabbitMQ() *contestant {
	cmd := exec.Command(".ci/rabbitmq", "sh", "-c", `echo "started $RABBITMQ_PID $AMQP_URL" && cat`)
	cmd.Env, cmd.Stderr = append(os.Environ(), "RABBITMQ_PLAIN=1"), os.Stderr
	input, err := cmd.StdinPipe()
	require.NoError(a.b, err)
	output, err := cmd.StdoutPipe()
	require.NoError(a.b, err)
	require.NoError(a.b, cmd.Start())
	a.b.Cleanup(func() { require.NoError(a.b, errors.Join(input.Close(), cmd.Wait())) })
	on := &contestant{}
	for lines := bufio.NewScanner(output); on.amqp == "" && lines.Scan(); {
		_, _ = fmt.Sscanf(lines.Text(), "started %d %s", &on.pid, &on.amqp) // other lines come from its installation
	}
	require.NotEmpty(a.b, on.amqp, "RabbitMQ does not start")
	return on
}

// peers returns the folder with NATS and Message DB, which .ci/peers installs the first time.
func (a *arena) peers() string {
	cmd := exec.Command(".ci/peers")
	cmd.Stderr = os.Stderr
	folder, err := cmd.Output()
	require.NoError(a.b, err)
	return strings.TrimSpace(string(folder))
}

// settle waits, for two seconds at most, until the servers together use less than a fifth of a core. Otherwise one
// contender would pay for the background work of another.
func (a *arena) settle() {
	const window = 50 * time.Millisecond
	var pids []int
	for _, s := range a.servers {
		if s != nil {
			pids = append(pids, s.pid)
		}
	}
	used := cpuTime(a.b, pids...)
	for until := time.Now().Add(2 * time.Second); time.Now().Before(until) && supervise.Sleep(a.b.Context(), window); {
		before := used
		if used = cpuTime(a.b, pids...); used-before < window/5 {
			return
		}
	}
}

// cpuTime returns what processes and their descendants have used, including those that have ended.
func cpuTime(b testing.TB, roots ...int) (total time.Duration) {
	b.Helper()
	files, err := filepath.Glob("/proc/[0-9]*/stat")
	require.NoError(b, err)
	children, ended := map[int][]int{}, map[int]time.Duration{}
	for _, file := range files {
		stat, err := os.ReadFile(file)
		if err != nil {
			continue // the process has just exited
		}
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // from field 3 of proc_pid_stat(5)
		var pid, parent, user, system int
		_, err = fmt.Sscan(strings.Join([]string{filepath.Base(filepath.Dir(file)), fields[1], fields[13], fields[14]}, " "), &pid, &parent, &user, &system)
		require.NoError(b, err)
		children[parent], ended[pid] = append(children[parent], pid), time.Duration(user+system)*10*time.Millisecond
	}
	for next := slices.Clone(roots); len(next) > 0; next = append(next[1:], children[next[0]]...) {
		// Read the process's CPU clock, with the id that clock_getcpuclockid(3) would return. The CPU times in /proc
		// are too coarse for a short measurement.
		var own unix.Timespec
		if unix.ClockGettime(int32(^next[0]<<3|2), &own) == nil {
			total += time.Duration(own.Nano()) + ended[next[0]]
		}
	}
	return total
}
