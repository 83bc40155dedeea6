//go:build unix

package system

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

// wayToComeUp is a row of the table that TestWaysToComeUp reads.
type wayToComeUp struct {
	name          string
	run           func(*site) // calls leave, and ends with a running primary in site.server
	configure     func(settings map[string]string)
	hidesFiles    bool // Leat may not read the server's files. That also hides that a disk snapshot is imitated by a copy of files
	mirrorDecides bool
	slow          bool // only make test-full runs it
	slowWatched   bool // only make test-full also runs it under a running broker
}

var waysToComeUp = map[string]wayToComeUp{
	"a clean restart": {name: "restart", slow: true, run: func(s *site) {
		s.leave()
		s.start()
	}},
	"a clean restart after `chown`": {name: "restart_chown", run: func(s *site) {
		s.leave()
		s.stop()
		s.remount(s.server)
		s.start()
	}},
	"a crash": {name: "crash", run: (*site).crash},
	"a crash and `chown`": {name: "crash_chown", slowWatched: true, run: func(s *site) {
		s.leave()
		s.server.Kill()
		s.remount(s.server)
		s.start()
	}},
	"a crash of the embedded server, less than a minute ago": {name: "embedded", slowWatched: true, run: (*site).crash, configure: func(settings map[string]string) {
		delete(settings, "leat.same_disk")
	}},
	"a restart under Patroni": {name: "patroni", hidesFiles: true, run: func(s *site) {
		s.leave()
		s.signal("standby")
		s.start()
		dbtest.Promote(s, s.server)
	}},
	"a restart under Patroni, with `chown`, that promotes the standby": {name: "patroni_member", slow: true, run: (*site).restartOnStandby},
	"a switchover to a synchronous standby": {name: "switchover", run: func(s *site) {
		standby := s.standby()
		s.leave()
		if !s.keepsRunning { // as in a minor upgrade; the standby then replays no commit
			s.sql(`checkpoint`)
			require.NoError(s, standby.Restart(s.Context()))
			s.await(`select exists (select from pg_stat_replication where sync_state = 'sync')`)
		}
		s.stop()
		s.promote(standby)
	}},
	"a failover to a synchronous standby": {name: "failover", slow: true, run: func(s *site) {
		standby := s.standby()
		s.leave()
		s.server.Kill()
		s.promote(standby)
	}},
	"a failover to a synchronous standby that was left behind": {
		name: "disconnected", slowWatched: true, run: func(s *site) { s.failOverWithLoss(s.standby()) },
	},
	"a failover or switchover to an asynchronous standby": {name: "asynchronous", run: func(s *site) {
		standby := s.standby()
		s.stopWaitingForStandby()
		s.awaitOn(standby, `select not synchronous from leat.home`)
		s.failOverWithLoss(standby)
	}},
	"a base backup": {name: "base_backup", run: func(s *site) {
		s.returnTo(s.baseBackup())
		s.start()
	}},
	"a point-in-time recovery": {
		name: "recovery", slowWatched: true, hidesFiles: true,
		configure: func(settings map[string]string) { settings["restore_command"] = "false" },
		run: func(s *site) {
			s.returnTo(s.baseBackup())
			clitest.WriteFile(s, s.data("postgresql.auto.conf"), "recovery_target = immediate\nrecovery_target_action = promote\n")
			s.signal("recovery")
			s.start()
			s.await(`select not pg_is_in_recovery()`)
		},
	},
	"a snapshot of a running server": {name: "snapshot", hidesFiles: true, run: func(s *site) {
		s.returnTo(s.snapshot(s.server.Kill))
		s.start()
		s.sql(`select leat.publish('s', 'before any broker')`)
		s.overwritten = true
	}},
	"a snapshot at another host name or port": {name: "snapshot_elsewhere", slowWatched: true, hidesFiles: true, run: func(s *site) {
		dir := s.snapshot(s.server.Kill)
		s.lose()
		s.leave()
		s.server = s.startIn(dir)
		if !s.keepsRunning {
			network, address := addressOf(s.T, s.server)
			s.endpoint = dbtest.NewProxy(s.T, network, address)
		}
	}},
	"a snapshot that lacks mirrored messages": {name: "snapshot_mirrored", slowWatched: true, hidesFiles: true, mirrorDecides: true, run: func(s *site) {
		dir := s.snapshot(s.server.Kill)
		s.mirror()
		s.returnTo(dir)
		s.start()
	}},
	"a copy of a stopped server's files": {name: "stopped_files", slow: true, run: (*site).returnToStopped},
	"a snapshot of a stopped server":     {name: "stopped_snapshot", slow: true, hidesFiles: true, run: (*site).returnToStopped},
	"a dump": {name: "dump", slow: true, run: func(s *site) {
		dump := filepath.Join(s.TempDir(), "dump")
		s.tools().run("pg_dump", "-Fc", "-Z0", "-f", dump, s.server.URL())
		s.lose()
		s.leave()
		s.emptyDatabase(s.server)
		s.tools().run("pg_restore", "--exit-on-error", "--single-transaction", "-d", s.server.URL(), dump)
	}},
	"`pg_upgrade`":        {name: "pg_upgrade", slow: true, run: (*site).upgrade},
	"logical replication": {name: "logical", slowWatched: true, run: (*site).moveLogically},
}

func (s *site) data(name string) string { return filepath.Join(s.server.DataDir(), "pgdata", name) }

func (s *site) signal(kind string) { clitest.WriteFile(s, s.data(kind+".signal"), "") }

func (s *site) tools() tools {
	return toolsIn(s.T, s.sql(`select setting from pg_config where name = 'BINDIR'`))
}

func (s *site) await(condition string) {
	s.Helper()
	s.awaitOn(s.server, condition)
}

func (s *site) awaitOn(server *pgserver.Server, condition string) {
	s.Helper()
	require.Eventually(s, func() bool { return clitest.InDatabase(s, server.URL(), condition) == "t" }, timeout, inBetween, condition)
}

// start starts the server, after a clean stop if it runs.
func (s *site) start() { require.NoError(s, s.server.Restart(s.Context())) }

func (s *site) stop() {
	require.NoError(s, syscall.Kill(s.server.PID(), syscall.SIGINT))
	require.Eventually(s, func() bool { return syscall.Kill(s.server.PID(), 0) != nil }, timeout, inBetween)
}

func (s *site) crash() {
	s.leave()
	s.server.Kill()
	s.start()
}

// standby starts a synchronous standby. It has replayed a commit, and the broker's record that commits wait for it.
func (s *site) standby() *pgserver.Server {
	standby := dbtest.Standby(s.T, s.server, s.settings)
	s.append("replicated")
	s.awaitOn(standby, `select synchronous from leat.home`)
	return standby
}

func (s *site) stopWaitingForStandby() {
	s.sql(`alter system reset synchronous_standby_names`)
	s.sql(`select pg_reload_conf()`)
}

func (s *site) promote(standby *pgserver.Server) {
	s.server = standby
	dbtest.Promote(s, standby)
}

// restartOnStandby stops both nodes. Only the standby comes back, and never hears from its primary.
func (s *site) restartOnStandby() {
	standby := s.standby()
	s.leave()
	s.stop()
	s.remount(standby)
	require.NoError(s, standby.Restart(s.Context()))
	s.promote(standby)
}

// failOverWithLoss disconnects the standby, and promotes it after a message that only the primary has.
func (s *site) failOverWithLoss(standby *pgserver.Server) {
	clitest.InDatabase(s, standby.URL(), `alter system reset primary_conninfo`)
	clitest.InDatabase(s, standby.URL(), `select pg_reload_conf()`)
	s.await(`select not exists (select from pg_stat_replication)`)
	s.stopWaitingForStandby()
	s.lose()
	s.leave()
	s.server.Kill()
	s.promote(standby)
}

// folder returns a folder for another server, with this one's password.
func (s *site) folder() string {
	dir := dbtest.Folder(s.T)
	clitest.RunIn(s, dir, "cp", "-p", filepath.Join(s.server.DataDir(), "password"), ".")
	return dir
}

func (s *site) owner() *syscall.Stat_t {
	info, err := os.Stat(s.server.DataDir())
	require.NoError(s, err)
	return info.Sys().(*syscall.Stat_t)
}

func (s *site) handOver(dir string) {
	clitest.RunIn(s, dir, "chown", "-R", fmt.Sprint(s.owner().Uid, ":", s.owner().Gid), ".")
}

// remount gives a server's files to their owner again, as Kubernetes does at each start of a pod.
func (s *site) remount(server *pgserver.Server) {
	pauseFor(s.Context(), time.Second) // PostgreSQL reports the times of files in seconds
	s.handOver(filepath.Join(server.DataDir(), "pgdata"))
}

func (s *site) baseBackup() (dir string) {
	dir = s.folder()
	s.tools().run("pg_basebackup", "-d", s.server.URL(), "-D", filepath.Join(dir, "pgdata"), "--checkpoint=fast", "--no-sync", "--no-manifest")
	s.handOver(dir)
	return dir
}

// snapshot copies the server's files while halt has stopped it.
func (s *site) snapshot(halt func()) (dir string) {
	dir = s.folder()
	halt()
	clitest.RunIn(s, dir, "cp", "-Rp", s.data(""), "pgdata")
	require.NoError(s, os.RemoveAll(filepath.Join(dir, "pgdata", "postmaster.pid")))
	s.start()
	return dir
}

// returnTo loses a message and the server, whose place a backup takes.
func (s *site) returnTo(backup string) {
	s.lose()
	s.leave()
	s.server.Kill()
	require.NoError(s, os.RemoveAll(s.data("")))
	require.NoError(s, os.Rename(filepath.Join(backup, "pgdata"), s.data("")))
}

func (s *site) returnToStopped() {
	s.returnTo(s.snapshot(s.stop))
	s.start()
}

// startIn starts a server on a folder, at a new port.
func (s *site) startIn(dir string) *pgserver.Server {
	server, err := pgserver.Start(s.Context(), pgserver.Config{DataDir: dir, Settings: s.settings, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(s, err)
	s.Cleanup(func() { require.NoError(s, server.Stop(context.WithoutCancel(s.Context()))) })
	return server
}

func (s *site) emptyDatabase(server *pgserver.Server) {
	admin := server.URL() + "&dbname=postgres"
	clitest.InDatabase(s, admin, `drop database leat with (force)`)
	clitest.InDatabase(s, admin, fmt.Sprint(`create database leat oid `, 90000+s.end)) // the servers of tests have one system identifier
}

// upgrade runs pg_upgrade, which also accepts two servers of one version.
func (s *site) upgrade() {
	bin, old := s.tools().bin, s.data("")
	s.leave()
	s.stop()
	dir := s.folder()
	s.handOver(dir)
	for _, args := range [][]string{
		{"initdb", "-D", "pgdata", "-U", "leat", "--encoding=UTF8", "--locale=C", "--data-checksums", "--no-sync"},
		{"pg_upgrade", "-U", "leat", "-b", bin, "-B", bin, "-d", old, "-D", filepath.Join(dir, "pgdata"), "--no-sync"},
	} {
		cmd := exec.CommandContext(s.Context(), filepath.Join(bin, args[0]), args[1:]...)
		if cmd.Dir = dir; os.Geteuid() == 0 {
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: s.owner().Uid, Gid: s.owner().Gid}}
		}
		out, err := cmd.CombinedOutput()
		require.NoError(s, err, "%s", out)
	}
	s.server = s.startIn(dir)
}

// moveLogically follows the steps of the manual. Before the last one, the doctor, verify and a starting broker name what is missing.
func (s *site) moveLogically() {
	_, section, _ := strings.Cut(clitest.ReadFile(s, postgresPage), "## Moving by logical replication")
	steps := regexp.MustCompile("(?s)```sh not-run\n(.*?)```").FindAllStringSubmatch(section, 3)
	next := s.newServer()
	s.emptyDatabase(next)
	variables := clitest.Environ("OLD="+s.server.URL(), "NEW="+next.URL(), "PATH="+s.tools().bin+":"+os.Getenv("PATH"))
	step := func(n int) {
		ctx, cancel := context.WithTimeout(s.Context(), 3*timeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, "sh", "-c", steps[n-1][1])
		cmd.Env = variables
		out, err := cmd.CombinedOutput()
		require.NoError(s, err, "step %d: %s", n, out)
	}
	const pseudonym = `select leat_core.pseudonym('ann')`
	known := s.sql(pseudonym)
	step(1)
	s.append("during the copy")
	s.leave()
	step(2)
	s.server = next
	for _, check := range []string{"doctor", "verify"} {
		got := command(s.Context(), "", check, "--database-url", next.URL())
		require.NotEqual(s, exitOK, got.Code)
		require.Regexp(s, `(?s)pseudonym key is missing.*refresh materialized view.*leat.position_seq, leat.channels_id_seq`, got.Out, check)
	}
	if !s.keepsRunning {
		refused := command(s.Context(), "", clitest.ServeArgs("--database-url", next.URL())...)
		require.Equal(s, exitFailed, refused.Code)
		require.Contains(s, refused.Errs, "refresh materialized view leat.pseudonym_key")
	}
	step(3)
	require.Equal(s, known, s.sql(pseudonym))
}
