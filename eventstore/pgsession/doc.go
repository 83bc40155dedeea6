// Package pgsession opens Leat's connections to PostgreSQL, and makes them independent of the defaults of the server,
// the database and the role. Programs that embed Leat's packages should open their pool with [Open].
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Guarantees
//
//   - Transactions are read committed unless they ask for another level, and text formats, timeouts and planner settings
//     are those of settings.go (TestSettingsArePinned).
//   - synchronous_commit is the server's value, except that off becomes on (TestSynchronousCommitIsNeverLowered_System).
//   - Both hold through a transaction pooler, whose other clients are unaffected (TestThroughPgBouncer_System).
//   - A pool fits the connection limits that it finds when it opens (TestPoolFitsConnectionLimits_System).
//   - A request that is lost on its way fails, also without a deadline: usually within 30 s, and after 10 minutes if the
//     server cannot be asked about it (TestSilentConnectionsFail, TestSilenceInOtherSetups_System). Long statements, slow
//     uploads and listeners are unaffected (TestQuietConnectionsStay_Long, TestSlowUploadStays_Long).
//   - The server ends the session of a vanished host after about a minute, unless a pooler is between them
//     (TestServerLimitsSilence_System). On Linux, it also ends one whose result stays unread for that long, so do not wait for
//     anything slow between two rows.
//   - Once a new connection has reached another primary, the connections to the earlier one end, and new ones try its host
//     first. Requests leave a hung primary within 30 s of the promotion (TestRequestsLeaveAHungPrimary_System).
//   - A context that ends never cancels a commit's wait for a synchronous standby, unless the server runs on Windows. The caller
//     returns at once. If many such commits wait, writes fail until a standby is back (TestCommitsOutliveTheirCallers_System).
//   - Each new connection reads the files with the URL, the password and the certificates again. While they are missing, half
//     written or refused by the server, it uses the earlier credentials (TestCredentialsRotate_System).
//   - A parameter of libpq that asks for more security is honored or refused (TestLibpqParameters).
//   - Errors about a URL do not quote it (TestMalformedURLsKeepTheirPassword).
//
// # How it works
//
// A new connection compares the process id of its handshake with pg_backend_pid(). If they match, it owns its session
// and pins the settings once. Otherwise a pooler may give each transaction another session: the connection is replaced
// by one that uses no named prepared statements, and sends transaction-local settings along with the first request of
// each transaction (pooler.go). Neither adds a round trip to a statement.
//
// Connections have no statement, lock, transaction or idle-session timeout, because commands set their own.
// idle_in_transaction_session_timeout is 15 s unless the URL sets it, so that a frozen broker releases its locks.
// session_replication_role = replica becomes origin. On a server with the [ApplicationRole], the search path has no schema of
// the database.
//
// # Silent connections
//
// A proxy or firewall can drop a connection silently, and a timeout alone cannot tell that from a long statement. So
// while a response is overdue, Leat asks the server about the session every 10 s, over one extra connection. The
// request fails if the session is idle or gone twice in a row.
//
// A large request gets one more second for each 32 KiB, up to 16 MiB, because it may still be on its way. Behind a
// pooler the session is not known, so a request keeps waiting while any session of the broker's login is in a long
// statement. default_query_exec_mode=exec in the URL means cache_describe, because Leat could not watch its batches.
package pgsession
