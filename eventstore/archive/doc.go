// Package archive writes ranges of the log to files, reads them back, and restores a log from them.
//
// docs/operations/archives.md and docs/reference/evidence.md describe the formats, and docs/operations/backup.md the restore.
// The location of an archive is a directory, or s3://bucket/prefix.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Guarantees beyond the manual
//
//   - Each file holds whole seals (TestArchive).
//   - An archive refuses events of another log, and of a log that was changed (TestArchiveOfAnotherLog).
//   - If a table lacks a column for a part of an event, writing it fails (TestParquetOfWhatItDoesNotKnow).
//   - Damage is reported before any event of the file is read, for NDJSON with the last good position. A damaged
//     table is never given to the Parquet library (TestG8ArchiveDamagedAnywhere). Whoever reads only some blocks checks only those.
//   - A manifest that fits a changed file does not hide the change: the numbers of events must agree, and Verify
//     compares the digest in the log (TestG8ArchiveCutWithItsManifest, TestVerifyArchive).
//   - An erasure replaces a file at once, and the log gets the new digest (TestEraseArchive).
//
// # How it works
//
//	verify a page of the chain ─▶ copy its events ─▶ file.tmp ─▶ file ─▶ manifest.json ─▶ log.archived
//
// A broker takes the first two steps in one read of the events (eventstore.Store.PlanExport).
//
// A file gets its name after it is on the disk, and the manifest lists it after that. The next run removes unlisted
// files, and continues after the last listed one (TestArchiveGoesOn). An archive may have files of both formats. Memory
// holds one row group and one event, however large the archive is, and the positions of an unlisted file that is being judged.
//
// In a bucket, the lock is a lease, which a frozen writer may outlive. So a run first changes the manifest, which makes the
// conditional writes of earlier runs fail, and only then removes their leftovers. No two runs use one file name (TestBucket).
//
// A Follower repeats runs within a broker, and keeps its progress in leat.archiver, for which retention waits. Retention
// also waits until the Follower has read the files of the events that it is about to drop (follower_check.go). A damaged file is
// copied from the log again, and an unlisted one is deleted only if its events are elsewhere.
//
// Run is a run of leat archive. From the second on, it reports its archive to the broker as a nightly one (nightly.go). Retention
// then waits for it, and leat.nightly_erasures keeps the selections that the next run has to apply. The manifest's ID names the
// archive, so it may move, while a copy of it begins as a new one (TestNightlyArchives).
//
// # Ownership
//
// The manifest names the database that may write, so the rule holds under any name of the location. Each writer passes a guard
// before it takes the lock, and again once it has it (owner.go). The guard also compares the log with the files, which stops a
// clone that has its original's ID, and keeps retention from trusting what such a clone has written (TestCopiesAgainstModel_Long).
//
// After a restore, FindLost finds the erasures and changes of access that the archive has and the log lacks (lost.go). A takeover
// repeats them.
//
// # Lookups
//
//	summaries in the manifest ─▶ filters of many files ─▶ index of a file ─▶ chunk (ranged read, checksum) ─▶ block of events
//
// A Reader finds the events of a message for package queries and for proofs. An index only narrows the search, so a reader
// that lacks a valid one makes it from the file (TestIndex).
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
//   - Entries in memory lack their transactions, which are most of the manifest. A save takes them from the stored entries, and
//     a broker has a packed copy in a temporary file, to repair a lost part (TestNoSaveLosesTransactions, BenchmarkManifest).
//   - An index holds positions, message IDs, times, kinds, channel names, checksums and a filter for each block. A filter can
//     confirm a guess at a value, so an erasure replaces the index together with its file.
//   - The filter of a whole file is encrypted, and its entry has the key under filter. It begins in a file with the further
//     extension .filter, and merges move it to files filters-*.bin. Package filter describes that format. Merges and leat
//     archive --index work without the archive's lock, and then change only the entries that are still the same (upkeep.go).
//   - The index of an earlier release lists no kinds, so a search by kind reads its whole file (TestSearchByKind).
//   - An index is a file with the further extension .index, and a short summary under index in the manifest. Both are bound to
//     the file's SHA-256, and a reader ignores them if they are stale or damaged. Each block is checked before it is decoded.
//     Before 1.16.0, the filters had only keys and causes, and the summary had one for up to 2,048 of these.
//   - Someone who can write to the archive could forge an index that hides events, also from an erasure. leat verify
//     --archive finds that: it builds each index and filter again.
//   - A proof from an archive withholds the fields of an erased message if the log cannot continue the archive, or if the
//     log had dropped the message and the archive is not the broker's own. A dedup ID is sealed together with the causes, so
//     a flow's proof cannot connect such a message.
//
// # When a broker writes
//
// Besides its interval, a run starts after a million positions, at the end of a partition, and after an erasure. A young
// archive waits only a second for each file that it has, so that an operator sees at once whether it works. The background
// check reads all files once in 720 intervals, at no more than 1 MiB/s. Files are also checked before their partition is
// dropped or compacted, and again before retention drops the events that the compaction kept. A running broker repairs damaged
// parts of the manifest too.
//
// A run seals the log up to its current end. It archives that much, and what is sealed meanwhile unless an erasure or a repair
// waits. It writes up to four files at once, and records each as soon as those before it are complete, so that retention can
// follow a run that has fallen behind. Retention stops at an erasure that the files lack, so a long run applies erasures on its
// way (follower_progress.go). A file holds up to 128 MiB of events, or one larger seal of an earlier release.
//
// While an erasure is pending, leat.archive_erasures holds its selector, so interrupting it does not withdraw it. Pending
// erasures share the rewrite of a file. The row also says how far the command, or an earlier run, has searched. While a run
// searches, it goes on appending files, but keeps retention from dropping their events: so the log records the edits of those
// (TestArchivingGoesOnWhileAnErasureSearches_Long). Queries withhold what Erasing says. If a damaged file keeps the archive from
// applying what the log has erased, retention waits, and requests for the erased messages fail with busy.
//
// # Reading order
//
// Begin with archive.go, and follow it into the packages under internal. Each of them imports only those above or beside it:
//
//	storage, eventdata   a directory or a bucket; facts from the data of events
//	filter               the terms of events and queries, and the filters of many files
//	codec, index         the two formats of a file; what lets a lookup skip it
//	layout               the manifest, a file with its tree and index, and their damage
//	lookup, writer       finding events; appending, repairing and sweeping files
//	erase                the plan of an erasure, and the rewriting of files
//	logrows, verify      events as rows of the log; checking an archive offline
//	restore              filling a database, with a gap for each damaged file
//
// Then read scan.go, owner.go, reader.go, eraser.go, nightly.go, follower.go, follower_check.go and upkeep.go, which put these together.
// Verify and NewRestore lead straight to internal/verify/verify.go and internal/restore/restore.go.
package archive
