// Package archive writes ranges of the log to files, reads them back, and restores a log from them.
//
// # Guarantees
//
//   - An archive has what was sealed. Each file holds whole seals, which are verified before
//     (TestArchive, in cmd/leat). The log.archived event has the digest of the file, and later
//     seals cover this event. So the chain of the log proves the contents of the file, even if
//     the range has left the log.
//   - Reading gives the same bytes as GET /v1/events, from both formats
//     (TestG8ArchiveGivesBackEveryByte, TestG8ArchiveOfAnything, and TestG8ArchiveOfEveryKind in
//     cmd/leat). If a table lacks a column for a part of an event, writing the table fails
//     (TestParquetOfWhatItDoesNotKnow).
//   - A killed run leaves a whole archive. A file gets its name after it is on the disk, and the
//     manifest lists it after that. The next run removes unlisted files, and continues after the
//     last listed one (TestArchiveGoesOn, and TestG2ArchiveKilled in cmd/leat). Only one run
//     writes at a time (TestArchiveHasOneWriter).
//   - An archive refuses events of another log, and of a log that was changed
//     (TestArchiveOfAnotherLog).
//   - Each run also erases the messages that the log has erased. The new file replaces the old one
//     at once, and the log gets its digest (TestEraseArchive, in cmd/leat).
//   - A file that was cut, changed or lost is an error that names the file, before any of its
//     events is read (TestG8ArchiveDamagedAnywhere, and TestArchiveDamaged in cmd/leat). For NDJSON,
//     the error has the last good position. A damaged table is never given to the Parquet library.
//   - Verify finds a changed file even if the manifest fits it (TestVerifyArchive, in cmd/leat).
//   - A file must have as many events as the manifest says, even if its digest is right
//     (TestG8ArchiveCutWithItsManifest).
//
// # How it works
//
//	verify a page of the chain ─▶ copy its events ─▶ file.tmp ─▶ file ─▶ manifest.json ─▶ log.archived
//
// A file is either NDJSON as GET /v1/events returns it, compressed with zstd, or a Parquet table
// with a column for each member of an event. The manifest has the format, the range, the numbers
// and the digests of each file. An archive may have files of both formats. By default, a run uses
// the format of the last file.
//
// The log may be dropped after it is archived. So each table is read back completely before it gets
// its name, and must give the same lines. Memory holds one row group, of some tens of megabytes, and
// one event, however large the archive is.
//
// # Restore
//
//	survey ─▶ load (COPY, in chunks) ─▶ verify, cut ─▶ rebuild ─▶ new epoch
//
// Lines name channels and fill in defaults. The survey finds the channel ids, the load undoes the
// defaults, and the original seals then prove that the rows are the original ones. Each step
// commits, and leat.archive_restore keeps brokers away until the last one (TestRestoreResumes in
// cmd/leat). Memory holds two chunks, and an entry for each channel that ever existed.
//
// Reading order: manifest.go, write.go, read.go, lock.go, format.go, ndjson.go,
// parquet.go, parquet_file.go, parquet_footer.go, tree.go, erase.go, redact.go, find.go, verify.go; then restore.go,
// survey.go, load.go, copy.go, restore_verify.go, restore_cut.go, restore_finish.go.
package archive
