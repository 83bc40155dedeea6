// Package evidence verifies what a broker hands to auditors, without a broker or a database: signed
// checkpoints (https://c2sp.org/tlog-checkpoint) and proofs of a message's history (RFC 6962).
//
// A proof shows that its events were in the log when the checkpoint was signed, and that they belong to
// the message. The proof of a flow bundles those of its messages. docs/guides/audit.md and
// docs/reference/evidence.md say what they hold, and what they cannot show.
//
// Apart from the types that package api exposes, this package may change in any release.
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
package evidence
