// Package apptx runs the transactions that a client shares with the application's code, in the application's database.
// The inboxes and the projector use it. docs/reference/client-contract.md has the rules for the application.
//
// Inboxes and projectors keep a table each in that database. All clients write the same rows: this package and
// api/client/projection in Go, _inbox.py and _offsets.py in Python, inbox.ts and offsets.ts in TypeScript. The tables never
// change their columns, because older clients share them and the application's role may have no right to alter them.
//
// # The transaction
//
// Each client has one routine for a shared transaction. It notes PostgreSQL's transaction ID at the start, and commits only
// if that transaction is still the current one, or has committed. If the application ends it, the routine begins another,
// so that later statements can be rolled back too. A connection whose rollback fails is closed. In Go, Run is that routine,
// and pgx.go and sql.go have what differs between pgx and database/sql.
//
// api/client/python/tests/test_transactions.py runs one list of scenarios in every client, with every driver and mode.
//
// # Inbox rows
//
//	consumer    message              meaning
//	NAME        17                   a processed message, by its own ID, or by that of its origin in the queue that it was published to
//	NAME        17@billing           a processed copy or stream message, by its origin and its channel
//	NAME        17@errors/DIGEST     a processed failure, by its origin, its channel and the deaths that have brought it there
//	NAME        LOG:17               any of these, in any log but the first
//	NAME        a business key       a processed message with that key
//	NAME        17#MARK              a recalled copy, with the value of its header leat-recall
//	leat:NAME   adopted, log:LOG     the first log that the consumer has read
//	leat:NAME   id:17, key:17        whether the row 17 stands for a message, a business key, or both
//	leat:NAME   origin:17, copy:17   whether the row 17 was written for the original in its queue, for another message, or both
//
// The primary key lets only one log claim the row adopted. Both rows of the first log are dated 9999, so that pruning never
// removes them. A row 17 with neither id:17 nor key:17 stands for both. Pruning keeps a row as long as it keeps any of its notes.
//
// key.go, _inbox_key.py and inbox_key.ts derive a message's key. The digest of a failure covers the point that has parked it,
// and those elements of leat-deaths that are older than its first death in this channel. So it stays the same when the message
// comes back. It is the first 8 bytes of the SHA-256 of their sorted lines.
//
// Up to release 1.14.0, several messages had one row: 17@errors stood for all failures of an origin, and in package inbox, 17
// stood for all its copies. Such rows still prevent a repeat. A client looks for one by inserting it, and adds the note copy:
// or origin: if it was missing. So a shared row without such a note counts for all messages that it may stand for. A failure
// that has not come back ignores 17@errors, because the row with its own ID tells more. A recalled one has no such row, and so
// looks for 17@errors#MARK. A retry loop that leads back to the origin's exchange makes a message come back to all its subscribers.
// A parked message shares the row 17@STREAM in the same way, with the message in its stream.
//
// In a serializable transaction, an inbox never reads its table. A read would take a predicate lock on a page into which all
// handlers insert, and so make them fail each other. An insert takes none, so the inbox finds out whether a row exists by
// inserting it in a savepoint that it rolls back. It remembers no rows, because it may meet another database at any time.
// If the application passes a transaction or a Python adapter of its own, the first concurrent messages of a new consumer can
// still fail once with 40001, and are retried.
//
// # Offset rows
//
//	point       partition   meaning
//	NAME        n           the last applied message of partition n
//	NAME        -1-n        the broker's last check of that partition
//	leat:NAME   -1          the ID of the offsets' log, as the 64 bits of message_id; ignored while the point has no offsets
package apptx
