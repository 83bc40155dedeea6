// Package replication sends the messages of streams to their subscribers.
//
// # The tail
//
// A Tail reads the end of PostgreSQL's write-ahead log through a temporary logical slot.
// PostgreSQL drops the slot with its connection, so a broker that has stopped keeps no log on
// the server.
//
//	commit ─▶ walsender, pgoutput ─▶ Tail ─▶ Sink: rows of streams
//
// One goroutine owns the connection. It confirms the log that it has received, at least every
// 10 s, and never waits for subscribers, because the log table has all messages.
//
// The publication leat_streams sends inserted rows that have a stream offset, and only the
// columns that the decoder reads. If an operator alters the publication, the tail notices that
// within seconds and makes the publication again (TestF32PublicationAltered). The other
// decoder, wal2json, filters less: the server also sends the rows of queues to it.
//
// PostgreSQL sends a transaction after its commit, row by row, and reads a large one from a
// file. So the memory of the broker stays flat (TestF30LargeTransaction).
//
//   - The Sink receives each message that was committed after Live once and in order. Both
//     decoders deliver the same messages (TestTailDecodes). If a slot ends for any reason, the
//     tail calls Interrupted and makes a new slot (TestF32…, TestF28TailAfterRestart,
//     TestG7ExactThroughLostSlots).
//   - The tail notices a dead connection within Silence, 30 s (TestF29TailSilenced). The server
//     can remove old log while a connection is idle (TestF29IdleSlotFollows).
//   - PostgreSQL makes a slot only after all transactions that write at that moment have ended.
//     The broker serves meanwhile, and its state names the transaction
//     (TestTailWaitsForTransaction).
//
// Without a slot, the broker reads streams from the table when eventstore.Notifier reports new
// messages. State gives the reason:
//
//   - the server refuses the slot: wal_level is not logical, a right or the plugin is missing,
//     or no slot is free (TestTailRefused, TestTailRights);
//   - the slot waits for a transaction;
//   - commits wait for a synchronous standby, and a failover could take back what the log shows
//     before the standby has it (standby.go);
//   - this broker has no subscription to a stream;
//   - the setting switches the tail off.
//
// The tail tries again, but only every 30 s if an operator has to solve the problem.
//
// PostgreSQL decodes the whole log for each tail. We measured the CPU time with version 15 and
// payloads of 256 bytes. Decoding a queue's message takes 4 to 5 us if it was published in a
// batch of 100, and 60 us if it was published alone. Publishing the same messages takes 19 us
// and 500 us. Decoding a stream's message takes 11 us. So a tail rests while its broker has no
// subscription to a stream (TestTailRests), unless the setting is tail=wal.
//
// # Streams
//
// The Hub serves all subscriptions of a broker. It takes each message once, from the tail. It
// keeps the newest messages of a stream in a ring buffer, which all subscriptions to the stream
// share:
//
//	tail ─▶ Hub (a Sink) ─▶ ring per stream ─▶ Subscription.Next, many
//	log, by offset ─▶ filler ───┘                  ▲
//	log, by offset ─▶ pages of one subscription ───┘ below the ring
//
// The Hub guarantees:
//
//   - A subscriber gets every message exactly once and in order. This holds when the
//     subscription changes from the table to the ring and back, and when the tail loses or
//     repeats messages (TestG7HandOverIsExact, TestG7RingIsContiguous,
//     TestG7TailToSubscribers).
//   - A slow subscriber falls below the ring and reads the table. It does not slow down other
//     subscribers, and its memory is bounded (TestF35NeverReads).
//   - A subscriber that resumes from a replication point gets the messages after the last
//     commit. The members of a group share the stream, and no member gets a committed message
//     again (TestF33ResumesBehindCommit, TestG7GroupSharesStream).
//
// A ring holds contiguous offsets, but some of its slots may be empty for a while. These are
// messages that the tail announced without their content (rows of copies, whose payloads are in
// the rows of the original messages) and messages that it may have missed before it was live.
// Without a tail, all slots are empty at first. Two fillers read these messages from the table,
// once for all subscriptions.
//
// Offsets have no gaps and follow the order of the commits. So if an offset is known, the
// messages at all lower offsets are committed. A message that a reader cannot see yet becomes
// visible soon.
//
// The hub asks the table for the end of a stream once per generation of the tail, after Live.
// Then it asks once a second for safety, and also whether the stream still exists and which
// messages it keeps.
//
// Each ring has a bound, and so have all rings together. Pages get smaller as subscriptions
// hold more of them, and four subscriptions read the table at a time. A subscription has a
// goroutine only while it reads a page. Pages find their rows by (channel_id, stream_offset).
// They also bound the position, so that PostgreSQL skips the other partitions of the log. This
// is possible because a stream's append lock gives positions in the order of the offsets.
//
// # Replication points
//
// A replication point stores durably how far a consumer has processed a stream. It has a cursor
// for each partition, which is a row of leat.point_cursors. The cursor has the next offset to
// read, the member that reads the partition (its owner), the lease of this member, and the end
// of the lease. The offset is a view of point events. A point without a group has one
// partition. A routing key always belongs to partition FNV-1a 64 mod n.
//
//	commits of many callers ─▶ committer, one batch at a time ─▶ commit_points, one event per point
//	join ─▶ join_point ─▶ membership: its leases, commit, leave
//	Run, once a second and after a change ─▶ renew, release, look: one statement each for all members
//
// The broker guarantees:
//
//   - A commit is durable when its caller gets the answer, and never moves a point back. The
//     broker repeats it while the database fails (TestCommitIsMonotonic, TestFS10…), and until
//     the table shows the messages that the tail has announced (TestCommitBeforeSnapshotsShow).
//     A delivery does not move a point (TestF33…). A transaction that locks a cursor delays
//     only the commits that need this cursor (TestG9Held…).
//   - No member gets a committed message again. A member that takes a partition locks its
//     cursor, reads from the last commit on, and gets a new lease. The database refuses commits
//     with an earlier lease (TestTakeoverRace, TestG7GroupCommitAfterLoss,
//     TestG7GroupUnderChurn, TestG7GroupOverBrokers).
//   - The broker never moves a point silently. If the stream has another epoch, or no longer
//     has the next message, the broker refuses the join and says where the consumer can
//     continue (TestG7ResumeBelowRetention).
//
// A point with one partition belongs to the last consumer that joined. The previous consumer
// ends with point_taken, and may get a few more messages before that. A group has 2 to 64
// partitions, and their number is fixed. The members share the partitions evenly, and a change
// moves as few of them as possible (wants, TestGroupShares). Only members that ask for
// partitions get them, so a dead member does not keep a partition for long
// (TestGroupOfDeadSuccessors).
//
// Two members never read a partition at the same time (TestG7GroupHandOver):
//
//	take      a member with fewer partitions wants this one, and becomes the successor in the cursor
//	look      the owner's broker sees the successor, and takes the lease away from the reader
//	reassign  the reader follows, and delivers no more messages of the partition
//	release   the cursor has no owner any more
//	take      the successor's broker sees this in its next look, and makes the successor the owner
//
// The new member gets the messages again that were delivered but not committed. A member that
// leaves releases all its partitions. A broker renews a member's lease when 7 of its 10 s are
// left. After the end of a lease, other members take the partition (TestGroupOfDeadBroker). A
// member stops delivering 4 s before the end of its lease, or when a look fails, until its
// broker has looked again (TestG7GroupSilence). A broker that was suspended, or whose database
// crashed, continues with the partitions that no other member has taken (TestSleepingBroker,
// TestF28MembersComeBackAfterCrash).
//
// Offsets count the messages of all partitions. So the cursor of a partition without new
// messages falls behind, although its member has read everything. If all messages of the
// partition are committed, the renewal of the lease moves the cursor forward
// (TestG7GroupSharesStream).
//
// While a point is paused, its members keep their partitions and get no messages (TestPausedPoint).
//
// A reset gives the point a generation that is greater than all earlier leases, so the database
// refuses commits with these leases. Subscriptions to the point end with point_moved, and their
// consumers connect again.
//
// # When things fail
//
// Subscriptions wait while the database is unavailable, and then continue
// (TestF28DatabaseAway). A subscription ends with an error code: channel_not_found,
// epoch_changed, offset_gone or shutting_down. With epoch_changed and offset_gone comes the
// position from which a consumer can continue.
//
// After a restore of the database, streams have another epoch (eventstore.NoticeRestore). Subscriptions
// that had lost messages end with epoch_changed, and the others with a retryable error (restored.go).
//
// A database that was set back without a new epoch may lack messages that subscribers have received.
// To notice that, the hub keeps a mark for each stream: the newest row that it has delivered a
// message of. It looks for this row with each look at the table, and before it trusts the table
// in a new generation.
//
//   - If other messages have these offsets, the subscriptions of the stream end with
//     offset_ahead, which gives the first such offset. A commit of a lost message ends in the
//     same way (TestF28ReplacedCommits, TestF28EarlierCopy).
//   - If the stream ends before the mark for 10 s, and no running publish explains that, the
//     subscriptions end with offset_ahead, too, which gives the end of the stream
//     (TestF28LostCommits, TestNothingLostYet).
//
// The hub cannot notice this for a consumer that was not connected at that time and resumes
// from an offset of its own.
//
// # Reading order
//
// tail.go, session.go, slot.go, publication.go; decoder.go, pgoutput.go, wal2json.go; state.go,
// wanted.go; sink.go, hub.go, ring.go, fill.go, lost.go, mark.go, reader.go, content.go,
// subscription.go, next.go, fetch.go, share.go, ahead.go; points.sql, points.go, commits.go,
// members.sql, membership.go, group.go.
package replication
