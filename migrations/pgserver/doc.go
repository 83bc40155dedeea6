// Package pgserver runs a private PostgreSQL server in a data folder. `leat serve` uses it by
// default, and so do the tests.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Guarantees
//
//   - A folder has one owner. A second Start on the folder fails with a *LockedError that names
//     the owner (TestSecondOwnerRefused_System).
//   - No server stays behind. If this process is killed, the server is asked to shut down: on
//     Linux by the kernel, and elsewhere by a shell that watches this process
//     (TestParentKilled_System).
//   - A folder of another major version is never changed (TestOtherMajor_System).
//   - If initdb is interrupted, no incomplete cluster remains: it works in a temporary folder,
//     which is renamed at the end.
//   - A folder that has lost its database is refused, except by a restore (TestClusterThatIsPutBack_System).
//   - The URL stays the same after a restart, unless another program has taken the port
//     (TestAddressIsKept_System).
//   - Only this user, and users that can read the password file, can connect. The socket needs
//     no password, but its folder has mode 0700. The loopback port needs the password
//     (TestAccess).
//
// # How it works
//
//	DataDir/lock             flock of the owner, with its pid
//	DataDir/port             port of the last start
//	DataDir/password         of role leat, for the loopback port, mode 0600
//	DataDir/application.url  the URL for applications, with their password, mode 0600
//	DataDir/pgdata           the cluster that initdb made
//	  postgresql.conf        made once, includes leat.conf: edit it to tune the server
//	  leat.conf              Leat's defaults, written at every start
//
// The server is a direct child process in a session of its own. So Ctrl-C in a terminal reaches
// only the broker, which stops the server last. Fixed settings, such as port, socket folder and
// wal_level, are on the server's command line, which wins over the files. The lines of the
// server's log go to the logger.
//
// PostgreSQL refuses to run as root. If this process is root, the server runs as the owner of
// the folder, or else as user postgres, or else as nobody. If this user cannot enter a parent
// of the folder (/root), the server gets the folder as an open handle (TestClosedParent_System).
//
// # When things fail
//
// Run restarts a server that has ended by itself, with growing pauses, as long as the broker
// lives. It never gives up, because the cause may be temporary, such as a full disk.
//
// Sessions of a dead server can keep its shared memory in use for ever. On Linux, a start kills
// them after five seconds (TestOrphanedSessionsAreKilled_System). Where it cannot tell which
// processes they are, its error says how to find them.
//
// If an owner was killed, its server may still run. It is stopped before a new server starts,
// also on systems without /proc (TestOrphanIsStoppedWithoutProc_System).
// The start waits up to half a minute for the rest of a killed server
// (TestKilledServerIsStillListed_System).
//
// # What it does not do
//
// It does not download or upgrade PostgreSQL, and it makes no backups.
//
// Reading order: server.go, supervise.go, cluster.go, binaries.go, process.go.
package pgserver
