// Package evidence verifies what a broker hands to auditors, without a broker or a database: signed
// checkpoints (https://c2sp.org/tlog-checkpoint) and proofs of a message's history (RFC 6962).
//
// A proof shows that its events were in the log when the checkpoint was signed, and that they belong to
// the message. The proof of a flow bundles those of its messages. docs/guides/audit.md lists what
// they cannot show.
//
// # What a proof holds
//
// Every event of a proof has to belong to the message, its copies or its corrections, or describe one of its channels. A
// proof has the IDs of the other messages of a batch, but not their payloads, headers or routing keys. Where a field is
// sealed together with theirs, the proof withholds it: it has the field's hash instead of its value, and leat trace says so.
// That applies to the keys of a batch of copies, and to a failure reason that the erasure of another message has changed.
//
// A flow's proof covers the 1,000 nearest messages. If that is not all, it is marked as truncated, and the verifier says so. The
// mark is not signed, but causes are: the verifier also names the ancestors that the sealed events refer to and the proof
// lacks.
//
// The file holds an ordinary proof for each message with its copies. It states no edges: the verifier reads them from the
// sealed events, and refuses a message that they do not connect with the others. A copy appears below its origin, also if it
// was made from another copy. If an erasure has rewritten the field that has a message's causes, the verifier says so beside
// them.
//
// If the broker seals the log while the proof is being made, the messages get different checkpoints. The file then also
// proves that the latest one extends the others. That is the one that the verifier reports, and that counts when you pass
// the file as --checkpoint.
//
// # Leaves
//
// An event's leaf in the Merkle tree consists of these fields, big-endian:
//
//  1. the byte 1; position, time (Unix microseconds) and delivery as 64-bit numbers;
//  2. kind, channel name and actor, each after a 32-bit length;
//  3. offset, priority, due time and expiry, each a byte 0 if absent, or 1 and the number;
//  4. message IDs, origin IDs and ranges, each after a 32-bit count;
//  5. payload, routing key, headers, data and content type, each 0, or 1 and SHA-256(16-byte salt, value).
//
// # Checkpoints
//
//   - The first line of a checkpoint is the name of the log. A restored database gets a new name, and its checkpoints also
//     state the old one.
//   - Other verifiers of the C2SP format, such as witnesses, expect a key that is named after the log. So each key signs
//     twice, under its own name and under the log's. Give them the output of leat log key --origin (C2SP's word for the
//     log's name), and again after a restore. For leat verify, keep that of leat log key, which also covers receipts,
//     restored logs and the checkpoints of 1.2.0.
//
// # What an erasure hides
//
//   - One hash covers an event's whole data object. Once an erasure has edited it, the rest of the object cannot be checked.
//     This concerns failures, batches of copies and snapshots of the catalog.
//   - Retention or a restore may remove a message.erased event. The fields that it changed must still look erased, but the
//     erasure is no longer counted.
//   - An archive must have the erasure of every payload that it shows as erased, unless the erasure came before the archive
//     begins, or a restore followed it. It needs none for the other fields of events that retention has dropped.
//   - An erasure receipt is weak evidence. The broker signs the checksum of a file that it has not seen, for any user who
//     may archive. Such a file may have any data in its catalog.snapshot, config.applied and log.dropped events.
//
// In an archive that the log can no longer continue, the broker signs an erasure receipt for each changed file. It
// stands in for message.erased, and counts as one erasure. Only --key checks such a receipt. Without it, leat verify and leat
// restore name the files whose receipts they have not checked, and a verification with --checkpoint exits with 4.
//
// # What is not verified
//
//   - Bookkeeping that is not about events is not checked: earlier checkpoints, the bounds of the tree's parts, unused salts
//     and records, the manifest's sizes and transaction boundaries, and Parquet statistics. Only a restore checks the IDs of
//     channels.
//   - A missing or damaged index of an archive passes, because readers ignore it. Every other index has to match its file.
//
// # Events sealed by 1.1.0 or earlier
//
//   - They get no proofs. --chain and --archive verify them, apart from the names of their channels.
//   - Once retention has compacted them, only the latest log.dropped event vouches for those that remain.
//   - If such a seal covers an erased message in a file with an erasure receipt, none of that seal's events are verified.
package evidence
