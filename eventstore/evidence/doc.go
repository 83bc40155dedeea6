// Package evidence verifies what a broker hands to auditors, without a broker or a database: signed
// checkpoints (https://c2sp.org/tlog-checkpoint) and proofs of a message's history (RFC 6962).
//
// A proof shows that its events were in the log when the checkpoint was signed. It cannot show that
// a history is complete (TestProofRejectsEveryChange, TestSecondLibrary, in eventstore).
package evidence
