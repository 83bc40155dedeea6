package archive

import (
	"context"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/restore"
	"leat/eventstore/archive/internal/verify"
	"leat/eventstore/archive/internal/writer"
)

// Format is the format of a file.
type Format = codec.Format

// Source is a broker with the log to archive. Give it the method Database(context.Context) (Database, error) too, and it
// writes only to the archives that its database owns.
//
// Methods:
//
//	// Seal extends the log's hash chain over new events, and returns the last position that it covers.
//	Seal(ctx context.Context) (eventstore.Position, error)
//	// Verify verifies the next page of the log's hash chain. The zero point stands for its beginning.
//	Verify(ctx context.Context, after eventstore.ChainPoint) (eventstore.ChainPage, error)
//	// Copy writes the events of a range, one per line. kept means that retention has compacted the range, so only some
//	// events remain. If to is 0, it copies to the end of the log.
//	Copy(ctx context.Context, w io.Writer, from, to eventstore.Position, kept bool) error
//	// Transactions returns the first and last positions of the transactions that begin in a range (see
//	// eventstore.Store.Transactions), or nil if the broker is too old to report them.
//	Transactions(ctx context.Context, from, to eventstore.Position) ([][2]eventstore.Position, error)
//	// Events yields the events of a kind from a position on.
//	Events(ctx context.Context, kind eventstore.Kind, from eventstore.Position) iter.Seq2[wire.Event, error]
//	// Note records in the log that a range has been archived (see eventstore.Store.NoteArchive).
//	Note(ctx context.Context, r eventstore.ArchivedRange) error
type Source = writer.Source

// TreeSource is a Source whose log has a Merkle tree.
//
// Methods:
//
//	// Segments returns the first page of Merkle tree segments for the positions in (after, to] (see
//	// eventstore.Store.ExportSegments). A broker that is too old to export them returns none.
//	Segments(ctx context.Context, after, to eventstore.Position) ([]json.RawMessage, error)
type TreeSource = writer.TreeSource

// Snapshot is a consistent view of an archive, for one query. Callers must not modify the events that it returns.
//
// Fields:
//
//	First, Last eventstore.Position // the range that is archived completely; retention may have kept some earlier events
//	Erased      eventstore.Position // the erasures of the log up to here are applied
//
// Methods:
//
//	// Arrivals visits the events from low to high that publish or copy messages to some channels, in order. nil stands for all channels.
//	Arrivals(channels []string, low, high eventstore.Position, visit func(*wire.Event) (more bool, err error)) error
//
//	// Begin returns the position from which the archive has a channel's messages. That is First, except for a stream with
//	// older messages, which retention had kept when the archive was begun.
//	Begin(c *Channel) (eventstore.Position, error)
//
//	// Channel returns the channel that had a name at a position.
//	Channel(name string, at eventstore.Position) (*Channel, error)
//
//	// ChannelNames returns the names of all channels that were declared or got messages. They are in the order of their first
//	// files, so each keeps its place when the archive grows.
//	ChannelNames() (names []string, err error)
//
//	// Effects returns the first messages, up to a position, that were caused by any of the given messages.
//	Effects(causes []eventstore.MessageID, high eventstore.Position, limit int) (effects []eventstore.MessageID, err error)
//
//	// End returns the last position up to which the archive has whole transactions, and the time of the log there. The last
//	// seal may have fallen between the events of a transaction, such as an ack and the publish that belongs to it.
//	End() (eventstore.Position, time.Time, error)
//
//	// Event returns the event at a position, or nil.
//	Event(p eventstore.Position) (*wire.Event, error)
//
//	// FirstAt returns the time of the first event from the position First on, or zero if there is none.
//	FirstAt() (time.Time, error)
//
//	// FirstOffset returns the first offset that a stream keeps at the end of the archive.
//	FirstOffset(c *Channel) (eventstore.Offset, error)
//
//	// FirstSince returns the position of the first event from low to high whose time is at or after at, or high+1 if there
//	// is none.
//	FirstSince(at time.Time, low, high eventstore.Position) (eventstore.Position, error)
//
//	// Forgotten reports whether retention had dropped the history of a message when the archive was begun. The kept events of
//	// other messages may still name it.
//	Forgotten(id eventstore.MessageID) (bool, error)
//
//	// LastArrivals visits the most recent events between low and high that publish or copy messages to the given channels.
//	// It reads roughly the given number of events (see Window), and returns the position where it started. Given a routing
//	// key, it skips most events without that key.
//	LastArrivals(
//		channels []string, key *string, low, high eventstore.Position, events int64, visit func(*wire.Event) (more bool, err error),
//	) (eventstore.Position, error)
//
//	// Missing returns the first and last positions of the archived log's gaps that overlap a range.
//	Missing(low, high eventstore.Position) (gaps [][2]eventstore.Position)
//
//	// Naming visits, in order, the events up to a position that refer to any of the messages, once per message. An ID range
//	// covers only messages of its event's channel, which the caller has to check.
//	Naming(ids []eventstore.MessageID, high eventstore.Position, visit func(eventstore.MessageID, *wire.Event) (more bool)) error
//
//	// Scan visits the events from low to high, in either order. It skips the files and blocks that have no event of the period,
//	// the kinds or the routing key, where zero values select all. The caller still has to check each event.
//	Scan(
//		low, high eventstore.Position, backwards bool, since, until time.Time, kinds []eventstore.Kind, key string, visit func(*wire.Event) (more bool, err error),
//	) error
//
//	// Window returns the position from which a scan for the given channels' messages (see Arrivals) reads roughly the given
//	// number of events before it reaches position high. It rounds to whole compressed chunks, which can only be read
//	// forwards.
//	Window(channels []string, low, high eventstore.Position, events int64) (eventstore.Position, error)
type Snapshot = lookup.Snapshot

// Channel is one incarnation of a channel name, from declaration to deletion, as far as the archive knows it.
//
// Fields:
//
//	Kind     string              // "": unknown
//	Declared eventstore.Position // position of the channel's declaration; 0: unknown
//	Deleted  eventstore.Position // position of the channel's deletion; 0: it still exists at the end of the archive
//	Settings []*wire.Event       // its channel.declared and channel.altered events
type Channel = lookup.Channel

// ErasingSource is a Source that can erase data in the log that was found only through the archive.
//
// Methods:
//
//	writer.Source
//	// Erase erases messages, which the log may have dropped, and the remaining state of keys that have no messages
//	// left.
//	Erase(ctx context.Context, actor, reason string, ids []eventstore.MessageID, keys []erasure.Key) error
type ErasingSource = erase.ErasingSource

// ReceiptSource is a Source that can issue erasure receipts for a closed archive, which the log no longer appends to.
//
// Methods:
//
//	writer.Source
//	// Receipt records a rewritten archive file in the log, and returns the broker's confirmation that an erasure wrote
//	// it (see eventstore.Store.ErasureReceipt). It returns "" if the broker is too old to issue one.
//	Receipt(ctx context.Context, r eventstore.ArchivedRange) (string, error)
type ReceiptSource = erase.ReceiptSource

// ErasingLog is the access to a broker's log that an Eraser needs.
//
// Methods:
//
//	ReceiptSource
//	ErasingSource
//	// Published visits at least the message.published events at the given ascending positions, including those that
//	// retention has kept. It returns the position from which the log is complete.
//	Published(ctx context.Context, positions []eventstore.Position, visit func(*wire.Event)) (begin eventstore.Position, err error)
type ErasingLog = erase.ErasingLog

// Selection selects messages as an erasure does: by their ids, or by all other fields that are set.
//
// Fields:
//
//	MessageIDs []eventstore.MessageID
//	Channel    string
//	RoutingKey *string
//	Headers    json.RawMessage
//	WithEffects bool // also select the messages that the selected ones caused, transitively
//	// To is the last position that a plan searches. Default: the end of the archive.
//	To eventstore.Position `json:"-"`
type Selection = erase.Selection

// ErasurePlan lists the messages that an erasure removes from an archive: the selected ones, their corrections (edited
// dead letters), their partial copies in forked streams, and the effects of all these (the messages that they caused).
//
// Fields:
//
//	Messages []PlannedMessage // published messages not yet erased, in ascending order
//	// Truncated means that the list of effects is incomplete. That can happen
//	// only if effects are listed without being erased.
//	Truncated bool
//	// Damaged is ArchiveDamaged if the plan leaves out files that may hold further messages, and otherwise nil.
//	Damaged error
//	// OldVersions is a warning if the archive's bucket keeps, or may keep, the files that the erasure replaces.
//	OldVersions string
type ErasurePlan = erase.ErasurePlan

// PlannedMessage is a message of an ErasurePlan.
//
// Fields:
//
//	MessageID eventstore.MessageID
//	Channel   string
//	Effect    bool // caused by a selected message; erased only with Selection.WithEffects
//	Lost      bool // the message is not in the log; only Eraser.Plan sets it
//	Foreign   bool // do not erase this ID in the log: it may be another message's, or another database may have selected it
type PlannedMessage = erase.PlannedMessage

// Leftovers reports what remains after erasing events that exist only in the archive: fields that could not be erased,
// and related data that is still in the database.
//
// Fields:
//
//	Sealed []string               // fields that cannot be erased, because an earlier release's digests depend on them
//	Keys   []erasure.Key          // keys of versioned streams whose messages are all erased, but whose versions are still in the log
//	Copies []eventstore.MessageID // copies of the erased messages, whose failures may still be in the statistics
//	Unsigned bool // the broker has no signing key, so the archive no longer passes signature verification
type Leftovers = erase.Leftovers

// Erased is what an archive records as erased.
//
// Fields:
//
//	Messages  map[eventstore.MessageID]time.Time // erased messages with their event times, which distinguish them from another log's
//	Schedules map[eventstore.Position]time.Time  // erased schedule.declared events, with their times
type Erased = erase.Erased

// VerifyConfig says what to verify an archive against. With neither Keys nor Checkpoint, it is only
// compared with its own seals, which someone who changes it can compute anew.
//
// Fields:
//
//	Dir        string               // a directory, or s3://bucket/prefix
//	Keys       *evidence.Trusted    // the archive must end at a checkpoint signed by one of these keys
//	Checkpoint *evidence.Checkpoint // the archive must be consistent with this earlier checkpoint
type VerifyConfig = verify.Config

// Verified describes an archive that has passed its verification.
//
// Fields:
//
//	Files      int                  `json:"files"`
//	Events     int64                `json:"events"`
//	From       eventstore.Position  `json:"from"` // start of the complete history; retention had dropped earlier events
//	To         eventstore.Position  `json:"to"`
//	Erased     int                  `json:"erasedEvents"`         // number of events with fields that an erasure rewrote
//	Checkpoint *evidence.Checkpoint `json:"checkpoint,omitempty"` // the checkpoint at the end of the archive
//	Unproven   []string             `json:"unproven,omitempty"`   // files in which an earlier release has erased without leaving a digest
//	// If no keys were given: the files whose erasures are confirmed only by a receipt, which anyone could forge unless
//	// its signature is checked.
//	UncheckedReceipts []string `json:"uncheckedReceipts,omitempty"`
//	// The number of message.erased events after the given checkpoint; nil if none was given.
//	ErasuresSince *int `json:"erasuresSinceCheckpoint,omitempty"`
//	// Files whose index is missing or damaged. That loses nothing, but makes lookups read the whole file.
//	Unindexed []string `json:"unindexed,omitempty"`
//	// The first and last positions of the ranges that a restore of this log had to go on without.
//	Missing [][2]eventstore.Position `json:"missing,omitempty"`
type Verified = verify.Verified

// RestoreConfig says what to restore.
//
// Fields:
//
//	Dir string // a directory, or s3://bucket/prefix
//	// Until is the last position to restore, and UntilTime the last moment. The restore ends
//	// earlier if that would divide a command. Default: the whole archive.
//	Until     eventstore.Position
//	UntilTime time.Time
//	// Reseal accepts events that do not match their seals (digests in the log's hash chain). The seals from the first
//	// mismatch on are dropped.
//	Reseal bool
//	// SkipDamaged goes on without the events of damaged files. Their positions become a gap of the log, and the seals from
//	// the first damaged file on are dropped.
//	SkipDamaged bool
//	// PseudonymKey is the key in leat.pseudonym_key of the original database. With it, the restored one still recognizes
//	// erased routing keys and producers. Default: a new key.
//	PseudonymKey []byte
//	// Progress gets the current step, and how much of it is done. Default: none.
//	Progress func(step string, done, total int64)
type RestoreConfig = restore.Config

// Restore fills the log of an empty database from an archive.
//
// Methods:
//
//	// Run restores the log into a migrated database, as its owner, and calls rebuild for the read
//	// models. After an error or a kill, another Run continues; it may call rebuild again.
//	Run(ctx context.Context, pool *pgxpool.Pool, rebuild func(context.Context) error) (Restored, error)
type Restore = restore.Restore

// Restored describes a finished restore.
//
// Fields:
//
//	From  eventstore.Position `json:"from"`
//	To    eventstore.Position `json:"to"`
//	At    time.Time           `json:"at"`    // time of the last restored event
//	Epoch eventstore.Position `json:"epoch"` // the new epoch of all streams
//	Notes []string            `json:"notes"` // what is missing, or has to be set again
//	// The first and last positions of the ranges that the log lacks, because their files were damaged.
//	Missing [][2]eventstore.Position `json:"missing,omitempty"`
type Restored = restore.Restored

// The formats of a file.
const (
	NDJSON  = codec.NDJSON
	Parquet = codec.Parquet
)

// ParseFormat parses the name of a format.
func ParseFormat(s string) (Format, error) { return codec.ParseFormat(s) }

// Verify checks an archive without a broker. It returns ArchiveDamaged if damaged files are its only fault.
func Verify(ctx context.Context, c VerifyConfig) (Verified, error) { return verify.Run(ctx, c) }

// NewRestore verifies an archive, as Verify does, before it is restored. It needs no database.
func NewRestore(ctx context.Context, c RestoreConfig) (*Restore, error) { return restore.New(ctx, c) }

// CheckEmpty returns an error if a database has events, except those of an unfinished restore, and the starts and stops
// of brokers that have done nothing else.
func CheckEmpty(ctx context.Context, pool *pgxpool.Pool) error { return restore.CheckEmpty(ctx, pool) }

// CheckFinished returns an error if the database holds an unfinished restore.
func CheckFinished(ctx context.Context, p *pgxpool.Pool) error { return restore.CheckFinished(ctx, p) }
