package commands

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/schedule"
	"leat/eventstore"
)

// Declarations changes the catalog. [Broker] embeds it, and so has these methods:
//
//	channels   DeclareChannel, AlterChannel, DeleteChannel
//	links      DeclareLink, AlterLink, DeleteLink
//	schedules  DeclareSchedule, PauseSchedule, DeleteSchedule
//	relays     DeclareRelay, SkipRelay, DeleteRelay
//	mirrors    DeclareMirror, SkipMirror, DeleteMirror
//	users      CreateUser, AlterUser, DeleteUser, CreateToken, RevokeToken
//	several    Change: a list of changes with preconditions
//
// Each call is one durable transaction, except within [Broker.Together]. Broker documents the methods for channels and
// links.
//
// Methods:
//
//	// AlterChannel implements commands.Broker.AlterChannel.
//	AlterChannel(ctx context.Context, actor, name string, patch policy.Patch) (c Channel, err error)
//
//	// AlterLink implements commands.Broker.AlterLink.
//	AlterLink(ctx context.Context, actor string, id eventstore.LinkID, patch LinkPatch) (l Link, err error)
//
//	// AlterUser changes a user. A new password ends the sessions and tickets of the user.
//	AlterUser(ctx context.Context, actor, name string, patch UserPatch) error
//
//	// Change makes the changes in order, in one durable transaction, and returns a result for each. If
//	// one is refused or its precondition fails, none is made.
//	Change(ctx context.Context, actor string, changes ...Change) ([]Changed, error)
//
//	// CreateToken makes a token for a user. It returns when the token was made, and when it expires.
//	CreateToken(ctx context.Context, actor string, spec TokenSpec) (created time.Time, expires *time.Time, err error)
//
//	// CreateUser creates a user, and returns the creation time. The first user must be an administrator who can log in.
//	CreateUser(ctx context.Context, actor string, spec UserSpec) (created time.Time, err error)
//
//	// DeclareChannel implements commands.Broker.DeclareChannel.
//	DeclareChannel(ctx context.Context, actor string, spec ChannelSpec) (c Channel, created bool, err error)
//
//	// DeclareLink implements commands.Broker.DeclareLink.
//	DeclareLink(ctx context.Context, actor string, spec LinkSpec) (l Link, created bool, err error)
//
//	// DeclareMirror creates or updates a mirror. An existing mirror keeps its offset, unless its source changes.
//	DeclareMirror(ctx context.Context, actor string, spec MirrorSpec) (created bool, err error)
//
//	// DeclareRelay creates a relay, and is idempotent. If the relay exists with other settings, the error is
//	// relay_conflict. It waits for transactions that write to the table, and returns busy if they take too long.
//	DeclareRelay(ctx context.Context, actor string, spec RelaySpec) (created bool, err error)
//
//	// DeclareSchedule makes a schedule, or gives an existing one these settings. The messages have the user that declared
//	// it as their actor.
//	DeclareSchedule(ctx context.Context, actor string, spec ScheduleSpec) (created bool, err error)
//
//	// DeleteChannel implements commands.Broker.DeleteChannel.
//	DeleteChannel(ctx context.Context, actor, name string, force bool) error
//
//	// DeleteLink implements commands.Broker.DeleteLink.
//	DeleteLink(ctx context.Context, actor string, id eventstore.LinkID) error
//
//	// DeleteMirror stops a mirror for good. What it has copied stays at the target.
//	DeleteMirror(ctx context.Context, actor, name string) error
//
//	// DeleteRelay deletes a relay and its position. The table and the channel stay as they are.
//	DeleteRelay(ctx context.Context, actor, name string) error
//
//	// DeleteSchedule deletes a schedule. Its messages stay.
//	DeleteSchedule(ctx context.Context, actor, name string) error
//
//	// DeleteUser deletes a user with its permissions, tokens and sessions.
//	DeleteUser(ctx context.Context, actor, name string) error
//
//	// NoteConfiguration records that a configuration was applied. data holds the configuration and the state needed to diff
//	// later ones against it.
//	NoteConfiguration(ctx context.Context, actor string, data []byte) (at eventstore.Position, err error)
//
//	// PauseSchedule stops the regular runs of a schedule. The reason "" resumes it at its next regular time, without
//	// catching up. It is idempotent. The error is schedule_not_found or invalid_field.
//	PauseSchedule(ctx context.Context, actor, name, reason string) error
//
//	// RelayWarning returns a warning if a relay that has just been created may publish rows that Watermill's SQL subscribers
//	// have already handled, and otherwise "".
//	RelayWarning(ctx context.Context, spec RelaySpec) (warning string, err error)
//
//	// RevokeToken revokes a token, and ends its sessions. It is idempotent.
//	RevokeToken(ctx context.Context, actor, id string) error
//
//	// SkipMirror makes a mirror skip its next message, which must have this offset. Use it to resume a mirror that has
//	// stopped at a message that the target rejects.
//	SkipMirror(ctx context.Context, actor, name string, offset int64) error
//
//	// SkipRelay skips the next row, which must have this offset. Use it to resume a relay that has stopped at a row that
//	// the channel rejects. A relay that deletes rows deletes this row too.
//	SkipRelay(ctx context.Context, actor, name string, offset int64) error
type Declarations = catalog.Declarations

// Change is one step of a catalog command, such as DeclareChannel or DeleteLink.
type Change = catalog.Change

// Changed is the result of a Change.
//
// Fields:
//
//	Created  bool    // the declaration created a new object
//	Messages int64   // messages deleted with the channel, or dropped by its new limit or retention
//	Channel  Channel // set by DeclareChannel, AlterChannel and RequireChannel
//	Link     Link    // set by DeclareLink, AlterLink and DeleteLink
//	Warning  string  // set by an AlterChannel that switches circuits off while some are open, or versions a trimmed stream
type Changed = catalog.Changed

// Precondition lists conditions that a channel must meet. They are checked under the channel's lock, after uncommitted
// publishes have finished. The zero value always passes.
//
// Fields:
//
//	ID       eventstore.ChannelID `json:"id,omitempty"`       // the name still belongs to this channel; else channel_not_found
//	Empty    bool                 `json:"empty,omitempty"`    // requires no messages, ignoring AMQP dead letters; else channel_not_empty
//	Unused   bool                 `json:"unused,omitempty"`   // requires no consumer, mirror or other actor's lease; else channel_in_use
//	Idle     bool                 `json:"idle,omitempty"`     // requires that the idle timeout has expired; else channel_in_use
//	Unlinked bool                 `json:"unlinked,omitempty"` // requires no outgoing link except MatchUnmatched; else channel_in_use
type Precondition = catalog.Precondition

// DeclareChannel is a Change that declares a channel, like Declarations.DeclareChannel.
//
// Fields:
//
//	Spec ChannelSpec
type DeclareChannel = catalog.DeclareChannel

// RequireChannel is a Change that only checks a precondition, and keeps the channel from being
// altered or deleted until the command ends.
//
// Fields:
//
//	Name string
//	If   Precondition
type RequireChannel = catalog.RequireChannel

// RequireVHost is a Change that fails with the error code busy unless a virtual host is still at the given revision. An
// undeclared virtual host has revision 0.
//
// Fields:
//
//	Name     string
//	Revision eventstore.Position
type RequireVHost = catalog.RequireVHost

// AlterChannel is a Change that alters a channel's policy, like Declarations.AlterChannel.
//
// Fields:
//
//	Name  string
//	Patch policy.Patch
//	If    Precondition
type AlterChannel = catalog.AlterChannel

// DeleteChannel is a Change that deletes a channel, like Declarations.DeleteChannel.
//
// Fields:
//
//	Name  string
//	Force bool
//	If    Precondition
type DeleteChannel = catalog.DeleteChannel

// DeclareLink is a Change that declares a link, like Declarations.DeclareLink.
//
// Fields:
//
//	Spec LinkSpec
//	// If these are not 0, the names must still belong to these channels, or the error is channel_not_found.
//	SourceID, TargetID eventstore.ChannelID
type DeclareLink = catalog.DeclareLink

// AlterLink is a Change that alters a link, like Declarations.AlterLink.
//
// Fields:
//
//	ID    eventstore.LinkID
//	Patch LinkPatch
type AlterLink = catalog.AlterLink

// DeleteLink is a Change that deletes a link, like Declarations.DeleteLink.
//
// Fields:
//
//	ID eventstore.LinkID
type DeleteLink = catalog.DeleteLink

// Channel is a declared channel.
//
// Fields:
//
//	ID         eventstore.ChannelID
//	Name       string
//	Kind       string        // Queue, Stream or Exchange
//	Mode       string        // queues only: Standard or FIFO
//	Type       string        // exchanges only: Direct, Fanout, Topic or Headers
//	Policy     policy.Policy // a stream and an exchange have only some of the settings
//	DeclaredAt time.Time
//	Epoch      eventstore.Position // differs if a channel was deleted and declared again
//	AMQP       json.RawMessage     // how an AMQP client declared the channel; nil: no AMQP client did
type Channel = catalog.Channel

// ChannelSpec declares a channel. Settings that Policy leaves out have their defaults.
//
// Fields:
//
//	Name    string
//	Kind    string // default Queue
//	Mode    string // queues only; default Standard
//	Type    string // exchange type
//	Policy  policy.Patch
//	AMQP    json.RawMessage           // used only when the channel is created
//	Durable *eventstore.DurableStream // used only when the stream is created
type ChannelSpec = catalog.ChannelSpec

// Link sends copies of messages from one channel to another.
//
// Fields:
//
//	ID         eventstore.LinkID
//	Source     string
//	Target     string
//	Match      Match
//	RewriteKey *string // routing key of the copies; nil: the copies keep the key of the message
//	Enabled    bool
//	DeclaredAt time.Time
type Link = catalog.Link

// LinkSpec declares a link.
//
// Fields:
//
//	Source     string
//	Target     string
//	Match      Match   // defaults: Type is inferred from the exchange, Headers or Pattern; Mode is AllHeaders
//	RewriteKey *string // routing key of the copies; nil keeps the message's key
//	Enabled    *bool   // default true
type LinkSpec = catalog.LinkSpec

// LinkPatch changes settings of a link. A nil field changes nothing.
//
// Fields:
//
//	RewriteKey *string
//	KeepKey    bool // remove RewriteKey, so that copies keep their key; not together with a new RewriteKey
//	Enabled    *bool
type LinkPatch = catalog.LinkPatch

// Match says which messages go along a link.
//
// Fields:
//
//	Type    string          // MatchAll, MatchExact, MatchTopic, MatchHeaders or MatchUnmatched
//	Pattern *string         // the exact routing key or topic pattern; nil for other match types
//	Headers json.RawMessage // the headers to match, as a JSON object; nil for other match types
//	Mode    string          // AllHeaders or AnyHeader; "" with other types
type Match = catalog.Match

// ScheduleSpec declares a schedule. A schedule publishes a new message whenever it is due, exactly once.
//
// Fields:
//
//	Name    string
//	Cron    string // minute, hour, day of month, month, day of week; with seconds before them if there are six fields
//	Zone    string // name of the time zone, such as Europe/Berlin; default UTC
//	Channel string // must exist
//	// These fields describe the message to publish, as in commands.Message.
//	RoutingKey  string
//	Payload     []byte
//	ContentType string
//	Headers     json.RawMessage
//	Priority    int
//	TTL         time.Duration
//	Overlap string  // allow (the default), or skip: publish nothing while the last regular run is unfinished; skip needs a queue
//	Paused  *string // as the reason of PauseSchedule; nil leaves a pause as it is
type ScheduleSpec = catalog.ScheduleSpec

// RelaySpec declares a relay. A relay publishes each row of a table of Watermill's SQL
// publisher to a channel, exactly once.
//
// Fields:
//
//	Name    string
//	Schema  string        // the table's schema; default: found on the broker's search path, else public
//	Table   string        // watermill_<topic>, unless the publisher uses another name
//	Channel string        // must exist
//	Key     string        // name of the Watermill metadata field to use as the routing key; default: none
//	Remove  bool          // delete published rows
//	Every   time.Duration // polling interval; default 1 s
//	Latest  bool          // skip rows that are in the table already
//	Acked   bool          // skip rows that Watermill's SQL subscribers have acked
type RelaySpec = catalog.RelaySpec

// MirrorSpec declares a mirror. A mirror copies each message of a stream, or each event of the
// log, to another broker.
//
// Fields:
//
//	Name   string
//	Stream string // "": the log
//	Target string // URL of a NATS stream or Kafka topic; see ParseMirrorTarget
//	Latest bool   // a new mirror skips the existing messages
//	// Earliest is true if the caller explicitly asked to start at the first message, which is also the default.
//	Earliest bool
type MirrorSpec = catalog.MirrorSpec

// MirrorTarget is a stream of NATS JetStream, or a topic of Kafka.
//
// Fields:
//
//	Kafka    bool // false: NATS
//	TLS      bool
//	User     string
//	Variable string   // of the environment of the broker, with the password; "" without a user
//	Hosts    []string // each as host:port
//	Name     string
//	// Mechanism is how the user logs in to Kafka: SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN; "" if the URL does not say.
//	Mechanism string
type MirrorTarget = catalog.MirrorTarget

// UserSpec describes a new user.
//
// Fields:
//
//	Name        string
//	Role        string // default RoleApplication
//	Password    string // "": the user has none
//	Permissions []Permission
//	Claims      []string       // OIDC claims, such as groups=platform; a token with any of them gets this user's rights
//	Token       *access.Secret // a token to make with the user; nil: none
type UserSpec = catalog.UserSpec

// UserPatch changes a user. nil keeps a value.
//
// Fields:
//
//	Role        *string
//	Password    *string // "" removes the password
//	Disabled    *bool
//	Permissions *[]Permission // replaces all permissions
//	Claims      *[]string     // replaces all claims
type UserPatch = catalog.UserPatch

// Permission gives rights on all channels whose name matches a pattern.
//
// Fields:
//
//	Channels string   `json:"channels"` // name pattern of dot-separated words: * matches one word, # any number of them
//	Rights   []string `json:"rights"`
type Permission = catalog.Permission

// TokenSpec describes a new token.
//
// Fields:
//
//	User   string
//	Secret access.Secret
//	Label  string        // human-readable description
//	TTL    time.Duration // 0: never expires
type TokenSpec = catalog.TokenSpec

// Kinds of channels, modes of queues and types of exchanges.
const (
	Queue    = catalog.Queue
	Stream   = catalog.Stream
	Exchange = catalog.Exchange
	Standard = catalog.Standard
	FIFO     = catalog.FIFO
	Direct   = catalog.Direct
	Fanout   = catalog.Fanout
	Topic    = catalog.Topic
	Headers  = catalog.Headers
)

// Match types of links, and modes of MatchHeaders.
const (
	MatchAll       = catalog.MatchAll
	MatchExact     = catalog.MatchExact
	MatchTopic     = catalog.MatchTopic
	MatchHeaders   = catalog.MatchHeaders
	MatchUnmatched = catalog.MatchUnmatched
	AllHeaders     = catalog.AllHeaders
	AnyHeader      = catalog.AnyHeader
)

// Roles of users, and rights of permissions.
const (
	RoleAdmin       = catalog.RoleAdmin
	RoleOperator    = catalog.RoleOperator
	RoleAuditor     = catalog.RoleAuditor
	RoleApplication = catalog.RoleApplication
	RightConfigure  = catalog.RightConfigure
	RightPublish    = catalog.RightPublish
	RightConsume    = catalog.RightConsume
	RightRecover    = catalog.RightRecover
	RightRead       = catalog.RightRead
	RightCancel     = catalog.RightCancel
)

// RelayEvery is the default time between two reads of a relay's table.
const RelayEvery = catalog.RelayEvery

// MirrorVariable is the required prefix of environment variables that hold mirror passwords.
const MirrorVariable = catalog.MirrorVariable

// ParseMirrorTarget parses a URL such as nats://host:4222/STREAM or kafka+tls://a:9092,b:9092/topic.
func ParseMirrorTarget(url string) (MirrorTarget, error) { return catalog.ParseMirrorTarget(url) }

// DeclareChannel makes a channel, by default a standard queue, or finds it with the same settings. Settings that
// spec.Policy leaves out have their defaults. If the channel exists with other settings, the error is channel_conflict,
// and its Field names the first one that differs. spec.AMQP and spec.Durable are not compared.
func (b Broker) DeclareChannel(ctx context.Context, actor string, spec ChannelSpec) (c Channel, created bool, err error) {
	return b.Declarations.DeclareChannel(ctx, actor, spec)
}

// AlterChannel changes settings of a channel's policy. Delayed messages keep their due times, and in-flight messages
// their lease deadlines.
func (b Broker) AlterChannel(ctx context.Context, actor, name string, patch PolicyPatch) (Channel, error) {
	return b.Declarations.AlterChannel(ctx, actor, name, patch)
}

// DeleteChannel deletes a channel and its links. The log keeps the channel's history. Unless force is true, it fails
// with channel_not_empty if the channel holds messages, and with channel_in_use if a queue sends its dead letters
// there.
func (b Broker) DeleteChannel(ctx context.Context, actor, name string, force bool) error {
	return b.Declarations.DeleteChannel(ctx, actor, name, force)
}

// DeclareLink makes a link, or finds it with the same settings. Two links are the same if their channels and their
// matches are the same. If RewriteKey or Enabled differs, the error is link_conflict.
//
// A link that leads back to its source is refused as link_cycle. One that leads from a standard queue, or from dead
// letters, to a FIFO queue is refused as order_lost. The error names the path. Disabled links count too.
func (b Broker) DeclareLink(ctx context.Context, actor string, spec LinkSpec) (l Link, created bool, err error) {
	return b.Declarations.DeclareLink(ctx, actor, spec)
}

// AlterLink enables or disables a link, or changes its RewriteKey.
func (b Broker) AlterLink(ctx context.Context, actor string, id eventstore.LinkID, patch LinkPatch) (Link, error) {
	return b.Declarations.AlterLink(ctx, actor, id, patch)
}

// DeleteLink deletes a link. Copies that it made stay where they are.
func (b Broker) DeleteLink(ctx context.Context, actor string, id eventstore.LinkID) error {
	return b.Declarations.DeleteLink(ctx, actor, id)
}

// Together runs f in one transaction, during which nobody else can declare or delete channels, links or relays. A
// rejected change rolls back only itself, so f can decide whether to keep the others. If f returns an error, all
// changes are rolled back.
func (b Broker) Together(ctx context.Context, f func(tx pgx.Tx, d Declarations) error) error {
	return catalog.Together(ctx, b.Declarations, f)
}

// NextRuns returns the next n times at which a schedule is due, from the first one on.
func NextRuns(cron, zone string, first time.Time, n int) ([]time.Time, error) {
	at, err := schedule.Parse(cron, zone)
	if err != nil {
		return nil, err
	}
	return at.Runs(first, n), nil
}
