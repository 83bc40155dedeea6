// Package archive writes ranges of the log to files, reads them back, and restores a log from them.
//
// docs/operations/archives.md describes the formats, and docs/operations/backup.md the restore.
//
// # Guarantees beyond the manual
//
//   - Each file holds whole seals (TestArchive).
//   - An archive refuses events of another log, and of a log that was changed (TestArchiveOfAnotherLog).
//   - If a table lacks a column for a part of an event, writing it fails (TestParquetOfWhatItDoesNotKnow).
//   - Damage is reported before any event of the file is read, for NDJSON with the last good position. A damaged
//     table is never given to the Parquet library (TestG8ArchiveDamagedAnywhere).
//   - A manifest that fits a changed file does not hide the change: the numbers of events must agree, and Verify
//     compares the digest in the log (TestG8ArchiveCutWithItsManifest, TestVerifyArchive).
//   - An erasure replaces a file at once, and the log gets the new digest (TestEraseArchive).
//
// # How it works
//
//	verify a page of the chain ─▶ copy its events ─▶ file.tmp ─▶ file ─▶ manifest.json ─▶ log.archived
//
// A file gets its name after it is on the disk, and the manifest lists it after that. The next run removes unlisted
// files, and continues after the last listed one (TestArchiveGoesOn). An archive may have files of both formats. Memory
// holds one row group and one event, however large the archive is.
//
// Package internal/storage hides whether the files are in a directory or in a bucket. In a bucket, the lock is a lease,
// which a frozen writer may outlive. So a run first changes the manifest (claim), which makes the conditional writes of all
// earlier runs fail, and only then removes their leftovers. Its own files have names that no other run uses (TestBucket).
//
// A Follower repeats runs within a broker, and keeps its progress in leat.archiver, for which retention waits. Retention
// also waits until the Follower has read the files of the events that it is about to drop (follower_check.go). A damaged file is
// copied from the log again (repair.go), and an unlisted one is deleted only if its events are elsewhere (sweep.go).
//
// # Ownership
//
// The manifest names the database that may write, so the rule holds under any name of the location. Each writer passes a guard
// before it takes the lock, and again once it has it (owner.go). The guard also compares the log with the files, which stops a
// clone that has its original's ID, and keeps retention from trusting what such a clone has written (TestCopiesAgainstModel).
//
// # Lookups
//
//	summaries in the manifest ─▶ index of a file ─▶ chunk (ranged read, checksum) ─▶ block of events
//
// A Reader finds the events of a message for package queries and for proofs. An index only narrows the search, so a reader
// that lacks a valid one makes it from the file (TestIndex). See index.go, index_keys.go, index_filter.go, chunks.go, reader.go,
// snapshot.go and lookup.go.
//
// # Erasure
//
//	plan (select, add relatives and effects) ─▶ the log records the messages ─▶ plan the edits ─▶ rewrite each file once
//
// A Follower and an Eraser both do that in a session, which finds events by the indexes and downloads no file twice
// (TestFiltersSpareFiles). A damaged file keeps pending only the erasures that lead to it (TestErasureBesideADamagedFile). Package
// erasure has the whole path, file by file.
//
// # Restore
//
//	survey ─▶ load (COPY, in chunks) ─▶ verify, cut ─▶ rebuild ─▶ new epoch
//
// Lines name channels and fill in defaults. The survey finds the channel ids, the load undoes the
// defaults, and the original seals then prove that the rows are the original ones. Each step
// commits, and leat.archive_restore keeps brokers away until the last one (TestRestoreResumes).
// Memory holds two chunks, and an entry for each channel that ever existed.
//
// # The manifest and the indexes
//
//   - When the manifest of a continuous archive passes 256 KiB, its entries move to immutable files manifest-*.json. It
//     lists these under parts with their digests, and has the format leat-archive-2.
//   - An index holds positions, message IDs, times, channel names, checksums and the filters. A filter can confirm a guess
//     of a key, so an erasure replaces the index together with its file.
//   - An index is a file with the further extension .index, and a short summary under index in the manifest. The summary has a
//     filter too, unless the file has more than 2,048 keys and causes. Both are bound to the file's SHA-256, and a reader
//     ignores them if they are stale or damaged. Each block is checked before it is decoded.
//   - Someone who can write to the archive could forge an index that hides events, also from an erasure. leat verify
//     --archive finds that: it builds each index again.
//   - A proof from an archive withholds the fields of an erased message if the log cannot continue the archive, or if the
//     log had dropped the message and the archive is not the broker's own. A dedup ID is sealed together with the causes, so
//     a flow's proof cannot connect such a message.
//
// # When a broker writes
//
// Besides its interval, a run starts after a million positions, at the end of a partition, and after an erasure. A young
// archive waits only a second for each file that it has, so that an operator sees at once whether it works. The background
// check reads all files once in 720 intervals, at no more than 1 MiB/s.
//
//   - While an erasure is pending, the table leat.archive_erasures holds its selector. Messages that only the archive has
//     stay readable until the broker has found them there.
//   - Interrupting an erasure does not withdraw it: the broker may still complete it.
//   - Pending erasures share the rewrite of a file. New events wait for their turn meanwhile.
//   - An erasure stays pending while a damaged file may hold something of it. Other erasures and archiving go on. If the log
//     has already recorded some of its messages, retention waits too, and requests for archived messages that are erased
//     later fail with busy.
//
// Reading order: manifest.go, manifest_parts.go, write.go, read.go, lock.go, follower.go, follower_erase.go, format.go, ndjson.go,
// parquet.go, parquet_file.go, parquet_footer.go, tree.go, erase.go, erase_closed.go, redact.go, find.go, verify.go; then restore.go,
// restore_survey.go, load.go, copy.go, restore_verify.go, restore_cut.go, restore_finish.go.
package archive
