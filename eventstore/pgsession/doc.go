// Package pgsession opens Leat's connections to PostgreSQL, and makes them independent of the defaults of the server,
// the database and the role. Programs that embed Leat's packages should open their pool with [Open].
//
// # Guarantees
//
//   - Transactions are read committed unless they ask for another level, and text formats, timeouts and planner settings
//     are those of settings.go (TestSettingsArePinned).
//   - synchronous_commit is the server's value, except that off becomes on (TestSynchronousCommitIsNeverLowered).
//   - Both hold through a transaction pooler, whose other clients are unaffected (TestThroughPgBouncer).
//   - A pool fits the connection limits that it finds when it opens (TestPoolFitsConnectionLimits).
//   - A request that is lost on its way fails, also without a deadline: usually within 30 s, and after 10 minutes if the
//     server cannot be asked about it (TestSilentConnectionsFail, TestSilenceInOtherSetups_System). Long statements, slow
//     uploads and listeners go on (TestQuietConnectionsStay, TestSlowUploadStays).
//   - Once a new connection has reached another primary, the connections to the earlier one end, and new ones try its host
//     first. Requests leave a hung primary within 30 s of the promotion (TestRequestsLeaveAHungPrimary_System).
//   - Errors about a URL do not quote it (TestMalformedURLsKeepTheirPassword).
//
// # How it works
//
// A new connection compares the process id of its handshake with pg_backend_pid(). If they match, it owns its session
// and pins the settings once. Otherwise a pooler may give each transaction another session: the connection is replaced
// by one that uses no named prepared statements, and sends transaction-local settings along with the first request of
// each transaction (pooler.go). Neither adds a round trip to a statement.
package pgsession
