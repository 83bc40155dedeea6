// Package cli has the commands of the program leat.
//
// # How it works
//
// serve.go reads the settings of the broker, and api/server runs it. Each other command has
// a file with the name of its noun. Most commands use a running broker through api/client.
// migrate and restore use a database instead, as verify, rebuild and doctor can. Some commands can read an
// archive. bench starts its own broker if none responds.
//
//	root.go ─▶ cobra ─▶ cli.withBroker ─▶ api/client ─▶ HTTP ─▶ api/server
//	                 └▶ runWithDatabaseMaintainer, migrate ─▶ projections, migrations ─▶ the database
//
// # Guarantees
//
//   - While brokers, PostgreSQL and consumers are killed, frozen and cut off, no message is
//     lost, settled twice or overtaken, in queues and in streams (TestTorture).
//   - A command with a wrong command line does nothing (TestWrongUsage).
//   - Exit codes are for scripts (exit.go). -o json writes the types of package api to stdout,
//     and its problems to stderr.
//   - Text from other clients cannot disturb a terminal: names and texts that cannot be printed
//     are quoted (TestScripts).
//   - After SIGTERM, nothing keeps running (TestOneBrokerPerFolder). After SIGKILL of all
//     processes, the next start continues (TestG2KillEverything).
//
// # What it does not do
//
// It does not repeat a failed call, because only the caller knows whether this is safe.
//
// # Reading order
//
// root.go, cli.go, exit.go, usage.go, output.go, then serve.go or any noun. cmd/leat/follow_test.go
// uses most of the commands, from top to bottom.
package cli
