//go:build unix

package system

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// patroniCluster is PostgreSQL under Patroni in strict synchronous mode, with etcd and HAProxy. All of it listens on loopback only.
type patroniCluster struct {
	t       *testing.T
	dir     string
	account *syscall.Credential // PostgreSQL refuses to run as root; nil if the test does not
	haproxy string              // address that leads to the primary
	etcd    string              // address
	members []*member
}

// member is a host of the cluster: a Patroni and its PostgreSQL, whose processes all run in the folder of this name.
type member struct {
	name           string
	postgres, rest string // addresses
	patroni        *exec.Cmd
}

// The checks are more frequent than in Patroni's example, so that a round spends less time waiting.
const haproxyConfig = `defaults
  mode tcp
  timeout connect 4s
  timeout check 5s
  timeout client 30m
  timeout server 30m
listen primary
  bind %s
  option httpchk OPTIONS /primary
  default-server inter 1s fall 2 rise 1 on-marked-down shutdown-sessions
`

// startPatroni starts a cluster with an empty database "leat". If the primary's host dies, another member takes over after ttl.
func startPatroni(t *testing.T, members int, ttl time.Duration) *patroniCluster {
	t.Helper()
	for _, program := range []string{"patroni", "etcd", "haproxy"} {
		require.NotEmpty(t, findProgram(program), "there is no %s: make tools installs it", program)
	}
	c := &patroniCluster{t: t, dir: dbtest.Folder(t)}
	if os.Geteuid() == 0 {
		nobody, err := user.Lookup("nobody")
		require.NoError(t, err)
		uid, _ := strconv.Atoi(nobody.Uid)
		gid, _ := strconv.Atoi(nobody.Gid)
		c.account = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	}
	c.mkdir(".")
	t.Cleanup(c.close)

	etcd, peer := freeAddress(c.t), "http://"+freeAddress(c.t)
	c.spawn("etcd", "etcd", "--data-dir=data", "--unsafe-no-fsync", "--listen-client-urls=http://"+etcd, "--advertise-client-urls=http://"+etcd,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer)
	var programs string
	require.NoError(t, dbtest.NewEmpty(t).QueryRow(t.Context(), `select setting from pg_config where name = 'BINDIR'`).Scan(&programs))
	c.etcd, c.haproxy = etcd, freeAddress(c.t)
	proxy := fmt.Sprintf(haproxyConfig, c.haproxy)
	for i := range members {
		m := &member{name: fmt.Sprint("db", i+1), postgres: freeAddress(c.t), rest: freeAddress(c.t)}
		c.members = append(c.members, m)
		c.writeFile(m.name+".yml", c.configOf(m, etcd, programs, int(ttl.Seconds())))
		proxy += fmt.Sprintf("  server %s %s check port %s\n", m.name, m.postgres, strings.TrimPrefix(m.rest, "127.0.0.1:"))
	}
	c.writeFile("haproxy.cfg", proxy)
	c.await("etcd does not start", func() bool { return c.request(http.MethodGet, etcd+"/health", nil) == nil })
	c.spawn("haproxy", "haproxy", "-db", "-f", "../haproxy.cfg")
	for _, m := range c.members {
		c.start(m)
	}
	c.makeSynchronous()
	c.settle()
	conn, err := pgx.Connect(t.Context(), databaseURL("postgres", c.haproxy))
	require.NoError(t, err)
	defer conn.Close(t.Context())
	_, err = conn.Exec(t.Context(), `create database leat`)
	require.NoError(t, err)
	for _, m := range c.members { // a client with a multi-host URL gives up at a standby that lacks the database
		c.await(m.name+" lacks the database", func() bool {
			conn, err := pgx.Connect(t.Context(), databaseURL("leat", m.postgres))
			return err == nil && conn.Close(t.Context()) == nil
		})
	}
	return c
}

// makeSynchronous runs the manual's command, and confirms its question.
func (c *patroniCluster) makeSynchronous() {
	c.withRole("replica") // by then, the primary has stored the configuration
	cmd := exec.CommandContext(c.t.Context(), "sh", "-c", recipe(c.t, "postgresql.md", "synchronous_mode_strict=true"))
	cmd.Env = append(os.Environ(), "PATRONICTL_CONFIG_FILE="+filepath.Join(c.dir, c.members[0].name+".yml"))
	cmd.Stdin = strings.NewReader("y\n")
	out, err := cmd.CombinedOutput()
	require.NoError(c.t, err, "%s", out)
}

// configOf returns the member's patroni.yml, in JSON, which is valid YAML.
func (c *patroniCluster) configOf(m *member, etcd, programs string, ttl int) string {
	type object = map[string]any
	home := filepath.Join(c.dir, m.name)
	text, err := json.Marshal(object{
		"scope": "leat", "name": m.name, "etcd3": object{"host": etcd}, "watchdog": object{"mode": "off"},
		"restapi": object{"listen": m.rest, "connect_address": m.rest},
		"bootstrap": object{
			"initdb": []any{object{"encoding": "UTF8"}, object{"locale": "C"}, "no-sync"},
			"dcs": object{
				"ttl": ttl, "loop_wait": 1, "retry_timeout": (ttl - 1) / 2,
				"postgresql": object{"use_pg_rewind": true, "remove_data_directory_on_rewind_failure": true, "parameters": object{
					"wal_level": "logical", "max_connections": 150, "shared_buffers": "64MB", "jit": "off", "wal_retrieve_retry_interval": "500ms",
					"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap", // so that a kill leaves nothing outside the folder
				}},
			},
		},
		"postgresql": object{
			"listen": m.postgres, "connect_address": m.postgres, "bin_dir": programs,
			"data_dir": filepath.Join(home, "data"), "pgpass": filepath.Join(home, "pgpass"),
			"basebackup":     []any{object{"checkpoint": "fast"}, "no-sync"},
			"pg_hba":         []string{"host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"},
			"authentication": object{"superuser": object{"username": "leat"}, "replication": object{"username": "replicator"}},
		},
	})
	require.NoError(c.t, err)
	return string(text)
}

// findProgram also looks where Debian installs daemons. It returns "" if the program is missing.
func findProgram(name string) string {
	path, err := exec.LookPath(name)
	if err != nil {
		path, _ = exec.LookPath("/usr/sbin/" + name)
	}
	return path
}

func (c *patroniCluster) mkdir(name string) string {
	path := filepath.Join(c.dir, name)
	require.NoError(c.t, os.MkdirAll(path, 0o700))
	c.own(path)
	return path
}

func (c *patroniCluster) writeFile(name, text string) {
	clitest.WriteFile(c.t, filepath.Join(c.dir, name), text)
	c.own(filepath.Join(c.dir, name))
}

func (c *patroniCluster) own(path string) {
	if c.account != nil {
		require.NoError(c.t, os.Chown(path, int(c.account.Uid), int(c.account.Gid)))
	}
}

// spawn starts a program in a folder, and appends its output to the file FOLDER.log.
func (c *patroniCluster) spawn(folder, program string, args ...string) *exec.Cmd {
	dir := c.mkdir(folder)
	log, err := os.OpenFile(dir+".log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	require.NoError(c.t, err)
	defer log.Close()
	cmd := exec.CommandContext(c.t.Context(), findProgram(program), args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, log, log
	cmd.Env = []string{"HOME=" + dir, "PATH=/usr/bin:/bin", "LD_LIBRARY_PATH=" + os.Getenv("LD_LIBRARY_PATH"), "ETCD_UNSUPPORTED_ARCH=" + runtime.GOARCH}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: c.account}
	require.NoError(c.t, cmd.Start())
	c.t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test's context has killed it
	return cmd
}

// close ends the servers, which outlive a killed Patroni. After a failure, it shows the end of each log.
func (c *patroniCluster) close() {
	c.signalAll(c.dir, syscall.SIGQUIT)
	logs, _ := filepath.Glob(filepath.Join(c.dir, "db*.log"))
	for _, log := range logs {
		if text := clitest.ReadFile(c.t, log); c.t.Failed() {
			c.t.Logf("end of %s:\n%s", filepath.Base(log), text[max(0, len(text)-20_000):])
		}
	}
}

// signalAll signals the processes that run in a folder, until none is left.
func (c *patroniCluster) signalAll(dir string, signal syscall.Signal) {
	require.Eventually(c.t, func() bool {
		left := clitest.ProcessesIn(dir)
		for _, text := range left {
			if pid, err := strconv.Atoi(text); err == nil {
				_ = syscall.Kill(pid, signal) // the process may have exited
			}
		}
		return len(left) == 0
	}, timeout, 20*time.Millisecond)
}

func (c *patroniCluster) start(m *member) {
	m.patroni = c.spawn(m.name, "patroni", "../"+m.name+".yml")
}

// stop ends a member as systemctl stop does: Patroni shuts its PostgreSQL down first.
func (c *patroniCluster) stop(m *member) {
	require.NoError(c.t, m.patroni.Process.Signal(syscall.SIGTERM))
	c.await(m.name+" does not stop", func() bool { return len(clitest.ProcessesIn(filepath.Join(c.dir, m.name))) == 0 })
}

func (c *patroniCluster) killHost(m *member) {
	c.signalAll(filepath.Join(c.dir, m.name), syscall.SIGKILL)
}

// endLeaderLease does at once what etcd would do after the ttl of a dead leader.
func (c *patroniCluster) endLeaderLease() {
	key := base64.StdEncoding.EncodeToString([]byte("/service/leat/leader"))
	require.NoError(c.t, c.request(http.MethodPost, c.etcd+"/v3/kv/deleterange", map[string]string{"key": key}))
}

// killPostgres leaves Patroni running, which starts the server again.
func (c *patroniCluster) killPostgres(m *member) {
	c.signalAll(filepath.Join(c.dir, m.name, "data"), syscall.SIGKILL)
}

// request returns an error unless the response has the status 200.
func (c *patroniCluster) request(method, url string, body any) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	var text []byte
	if body != nil {
		text, _ = json.Marshal(body) // the callers pass maps of strings
	}
	request, err := http.NewRequestWithContext(ctx, method, "http://"+url, bytes.NewReader(text))
	if err != nil {
		return err
	}
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if text, _ = io.ReadAll(response.Body); response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, text)
	}
	return nil
}

// withRole waits until Patroni reports a member as "primary" or as "synchronous", and returns it.
func (c *patroniCluster) withRole(role string) *member {
	found := -1
	c.await("no member is "+role, func() bool {
		found = slices.IndexFunc(c.members, func(m *member) bool { return c.request(http.MethodGet, m.rest+"/"+role, nil) == nil })
		return found >= 0
	})
	return c.members[found]
}

// switchover asks until Patroni agrees, which it does not while it sees no healthy synchronous standby.
func (c *patroniCluster) switchover() {
	old := c.withRole("primary")
	c.await("Patroni does not switch over", func() bool {
		return c.withRole("primary") != old || c.request(http.MethodPost, old.rest+"/switchover", map[string]string{"leader": old.name}) == nil
	})
}

// restart restarts the member's PostgreSQL, as patronictl restart does.
func (c *patroniCluster) restart(m *member) {
	c.await("Patroni does not restart "+m.name, func() bool { return c.request(http.MethodPost, m.rest+"/restart", map[string]string{}) == nil })
}

const streamingSQL = `
select count(*) = $1 and count(*) filter (where sync_state = 'sync') = 1 and current_setting('synchronous_standby_names') like '%db_%'
from pg_stat_replication
where application_name like 'db_' and state = 'streaming'`

// settle waits until HAProxy leads to a primary from which all other members stream, and Patroni could promote one of them.
func (c *patroniCluster) settle() {
	c.await("the standbys do not stream", func() (streaming bool) {
		ctx, cancel := context.WithTimeout(c.t.Context(), callWithin)
		defer cancel()
		conn, err := pgx.Connect(ctx, databaseURL("postgres", c.haproxy)+"&target_session_attrs=read-write")
		if err != nil {
			return false
		}
		defer conn.Close(ctx)
		return conn.QueryRow(ctx, streamingSQL, len(c.members)-1).Scan(&streaming) == nil && streaming
	})
	c.withRole("synchronous")
}

func (c *patroniCluster) await(failure string, done func() bool) {
	c.t.Helper()
	for began := time.Now(); !done(); pauseFor(c.t.Context(), 200*time.Millisecond) {
		require.Less(c.t, time.Since(began), 3*timeout, failure)
	}
}

// multiHostURL lists all members, and leaves it to the client to find the primary.
func (c *patroniCluster) multiHostURL() string {
	var hosts []string
	for _, m := range c.members {
		hosts = append(hosts, m.postgres)
	}
	return databaseURL("leat", strings.Join(hosts, ","))
}

func databaseURL(database, hosts string) string {
	return "postgres://leat@" + hosts + "/" + database + "?sslmode=disable"
}
