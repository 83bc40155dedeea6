// Package outbox forwards the messages that an application publishes in its own database to a broker, each exactly once.
// docs/guides/outbox.md describes it for users.
//
// # The protocol
//
// The two databases share no transaction, so a ledger in the broker decides what has arrived. It is one key of a versioned stream.
//
//  1. A forwarder stamps a batch: it records a random token and the IDs of some rows, and commits. At most one batch is pending.
//  2. It sends the rows in one broker transaction with a mark, an append of the token at the ledger's last confirmed version.
//     Any forwarder may repeat that, because only one append at a version succeeds.
//  3. It settles the batch: it deletes the rows, and records the ledger's new version.
//
// After a conflict or an error, it reads the ledger. The pending token there says how the batch has ended. A token that the
// database has never recorded means that one side is a clone or was restored, and the forwarder stops.
//
// A batch that the broker refuses may still be on its way from another forwarder. So it is voided, by a mark without messages,
// before its rows join another batch. That mark also names the rows to set aside, so the decision outlasts a crash.
//
// # Reading order
//
// schema.sql is the application's side. forwarder.go has the loop, batch.go steps 1 and 3, and ledger.go step 2. backlog.go finds
// the rows, order.go chooses those of a batch, and doorbell.go waits for them. status.go and set_aside.go have what an operator does.
// report.go tells the broker what waits, with the help of open_transactions.go.
//
// # Stored data
//
// Later releases have to open the tables and the marks. A change of the tables needs a step in schema.sql that upgrades the earlier
// ones, and a forwarder has to work before that step. It needs a higher format only if earlier forwarders have to stop.
package outbox
