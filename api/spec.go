package api

import "leat/eventstore/spec"

// Declarations are the same in requests, configuration files and events. Package spec defines them.

// VHostSpec declares an AMQP virtual host.
//
// Fields:
//
//	DefaultQueueType string                     // x-queue-type of durable queues that clients declare without one; default classic; one of classic, quorum, stream
//	Permissions      map[string]VHostPermission // what users may do over AMQP, by user, besides their other rights
//	Policies         map[string]VHostPolicy     // RabbitMQ policies by name
//	Expectations map[string]VHostExpectation // what is normal for queues, by a name of your choice; unlike policies, all that match a queue apply
//
// Methods:
//
//	// Clone returns a copy with its own maps. Those of permissions and policies are not nil.
//	Clone() VHostSpec
//
//	// Settings returns the settings of the virtual host, with one for each permission, policy and expectation.
//	Settings() Settings
type VHostSpec = spec.VHostSpec

// VHostPermission has RabbitMQ's regular expressions for names of queues and exchanges.
//
// Fields:
//
//	Configure string // regular expression for what the user may declare and delete
//	Write     string // regular expression for what the user may publish to, and for destinations of bindings
//	Read      string // regular expression for what the user may consume and purge, and for sources of bindings
type VHostPermission = spec.VHostPermission

// VHostPolicy adds arguments to the queues and exchanges whose names match.
//
// Fields:
//
//	Pattern    string          // regular expression for names
//	ApplyTo    string          // default all; one of all, queues, classic_queues, quorum_queues, streams, exchanges
//	Priority   int             // only the matching policy with the highest priority applies
//	Definition json.RawMessage // a JSON object, such as {"max-length": 1000}
type VHostPolicy = spec.VHostPolicy

// VHostExpectation tells the alerts what is normal for the queues whose names match.
//
// Fields:
//
//	Pattern        string   // regular expression for the names that AMQP clients give their queues and exchanges; the default exchange is amq.default
//	ExpectedAlerts []string // alerts that are normal for these, besides their own expectedAlerts
//	ExpectedWait   Duration // how long messages may wait, unless the queue has its own expectedWait; the longest of all matches applies
type VHostExpectation = spec.VHostExpectation

// AMQPSpec has the attributes of an AMQP queue or exchange.
//
// Fields:
//
//	VHost      string          // the only virtual host in which AMQP clients find the channel; default: each one whose prefix its name has
//	Durable    *bool           // default true
//	AutoDelete bool            `json:"autoDelete,omitempty"`
//	Internal   bool            `json:"internal,omitempty"`
//	Arguments  json.RawMessage // a JSON object, such as {"x-queue-type": "quorum"}
//	Fallback   string          // channel of the dead-letter or alternate exchange; it is connected when an AMQP client declares it
//	// PolicyArguments are computed from the policies of the virtual host.
//	PolicyArguments json.RawMessage // arguments that a RabbitMQ policy replaces with values that no setting expresses, such as a length of 0
type AMQPSpec = spec.AMQPSpec

// ChannelSpec declares a channel.
//
// Fields:
//
//	Kind   string      // kind of the channel; default queue; one of queue, stream, exchange
//	Mode   string      // mode of a queue; default standard; one of standard, fifo
//	Type   string      // type of an exchange, which fixes the match type of its links; one of direct, fanout, topic, headers
//	Policy PolicyPatch // settings of a queue; streams and exchanges have only some of them
//	AMQP   *AMQPSpec   // what AMQP clients must say to declare the channel again; an existing channel keeps its own
//
// Methods:
//
//	// Class returns the channel's class, with the default kind and mode filled in.
//	Class() ChannelClass
//
//	// Warning describes settings that are valid but probably unintended, such as an expected alert that this kind of channel cannot
//	// raise, or returns "".
//	Warning() string
type ChannelSpec = spec.ChannelSpec

// LinkSpec declares a link.
//
// Fields:
//
//	Source     string  // channel that the link leads from
//	Target     string  // channel that the link leads to
//	Match      Match   `json:"match,omitzero"`
//	RewriteKey *string // routing key of the copies; default: the key of the message
//	Enabled    *bool   // default true
//
// Methods:
//
//	// Name identifies the link by its channels and its match, whose type must be set.
//	Name() string
//
//	// Settings returns the settings of the link that can change.
//	Settings() Settings
type LinkSpec = spec.LinkSpec

// Match says which messages a link copies.
//
// Fields:
//
//	Type    string          // unmatched: messages that match no other link of the source; default: the type that the exchange fixes; otherwise headers with headers, topic with a pattern, or all; one of all, exact, topic, headers, unmatched
//	Pattern *string         // exact: the routing key; topic: words with dots between them, where * is one word and # is any number of words; all, headers: the key of an AMQP binding, which routing ignores
//	Headers json.RawMessage // headers: a JSON object of names and values. Values are compared with their types, and null stands for any value
//	Mode    string          // headers: whether a message needs all of the headers, the default, or any one; one of all, any
type Match = spec.Match

// MirrorSpec declares a mirror.
//
// Fields:
//
//	Stream string // stream whose messages are copied
//	Log    bool   // whether all events of the log are copied, instead of a stream
//	Target string // where the copies go, such as nats://host:4222/STREAM or kafka://host:9092/topic; instead of a password, it has the name of a variable in the environment of the broker: nats+tls://user:LEAT_MIRROR_PASSWORD@host:4222/STREAM
//	From   string // latest leaves out what exists already; default earliest. An existing mirror keeps its offset; one of earliest, latest
type MirrorSpec = spec.MirrorSpec

// RelaySpec declares a relay.
//
// Fields:
//
//	Topic   string   // topic of Watermill's SQL publisher, whose table is watermill_<topic>
//	Table   string   // name of the table, instead of topic
//	Schema  string   // schema of the table; default: where the broker's role finds the table, or else public
//	Channel string   // channel that gets the rows as messages; it must exist
//	Key     string   // name of the metadata whose value becomes the routing key; default: none
//	Delete  bool     // whether to delete the rows that were moved; then no long transaction holds the relay back
//	Every   Duration // polling interval of the table; default 1s
//	From    string   // latest skips the rows that are in the table already, and acked those that every consumer group in watermill_offsets_<topic> has acked; neither goes with delete; default earliest, but a new relay needs it if a group has acked a row; one of earliest, latest, acked
type RelaySpec = spec.RelaySpec

// ScheduleSpec declares a schedule.
//
// Fields:
//
//	Cron          string          // when to publish: minute, hour, day of month, month and day of week. Six fields begin with the second
//	Zone          string          // time zone of cron, such as Europe/Berlin; default UTC
//	Channel       string          // channel that gets the messages; it must exist
//	RoutingKey    string          `json:"routingKey,omitempty" maxLength:"255"`
//	Payload       json.RawMessage // any JSON value, kept byte for byte
//	PayloadBase64 []byte          // any bytes, in base64
//	ContentType   string          // default application/json for payload, and application/octet-stream for payloadBase64
//	Headers       json.RawMessage // a JSON object; the broker adds leat-schedule and leat-due-at
//	Priority      int             `json:"priority,omitempty" minimum:"0" maximum:"255"`
//	TTL           Duration        // time after which a message expires; default 0s: never
//	Overlap string  // skip: publish nothing while the last regular run is unfinished; the channel must be a queue. Default allow; one of allow, skip
//	Paused  *string // reason for pausing the schedule; "" resumes it. If absent, a pause stays as it is
//
// Methods:
//
//	// Settings returns all settings of the schedule. JSON that differs only in its formatting is equal.
//	Settings() Settings
type ScheduleSpec = spec.ScheduleSpec

// UserSettings says what a user may do.
//
// Fields:
//
//	Role        string       // default application: the user may do only what its permissions allow; one of admin, operator, auditor, monitor, application
//	Permissions []Permission // rights on some channels, besides those of the role
//	Claims      []string     // such as groups=platform: a person whose OIDC token has one of these claims has the rights of the user
//	Disabled    *bool        // true: the user can do nothing. If absent, an existing user stays as it is, and a new one is enabled
type UserSettings = spec.UserSettings

// Permission gives rights on all channels whose name matches a pattern.
//
// Fields:
//
//	Channels string   // pattern of channel names: words with dots between them, where * is one word and # is any number of words
//	Rights   []string // some of configure, publish, consume, cancel, recover and read
type Permission = spec.Permission

// Configuration declares channels, links, replication points, relays, mirrors, schedules, users and virtual hosts.
//
// Fields:
//
//	Channels  map[string]ChannelSpec  // queues, streams and exchanges by name
//	Links     []LinkSpec              // links between channels
//	Relays    map[string]RelaySpec    // relays by name
//	Mirrors   map[string]MirrorSpec   // mirrors by name
//	Schedules map[string]ScheduleSpec // schedules by name
//	Users     map[string]UserSettings // users by name; their passwords and tokens are never in a configuration
//	VHosts    map[string]VHostSpec    // AMQP virtual hosts by name, with their permissions and policies
//	Points []PointSettings // replication points of streams
//
// Methods:
//
//	// WithoutEmptySections returns the configuration with its empty sections omitted.
//	WithoutEmptySections() Configuration
type Configuration = spec.Configuration

// Plan lists the changes needed to make the catalog match a configuration.
//
// Fields:
//
//	Changes  []Change        `json:"changes" nullable:"false"`
//	Position domain.Position // of the config.applied event; absent if nothing was applied, or nothing was to be done
//	UnmanagedLinks []string // links between the channels of the configuration that no configuration has declared; they stay, even with prune
//	Warnings       []string // what the changes do not show, such as objects that are taken over, are deleted with a channel or stay paused, and settings that have no effect
//	PruneWarning string // present if a change is delete or keep: pruning also deletes the objects of other files. It tells an operator who applied the configuration last
type Plan = spec.Plan

// Change is a part of a Plan.
//
// Fields:
//
//	Action   string          // keep: the configuration does not list it any more; with prune, it would be deleted; one of create, change, delete, keep
//	Kind     string          `json:"kind" enum:"channel,link,relay,mirror,schedule,user,vhost,point"`
//	Name     string          // of a link: its channels and its match; of a point: its stream and its name
//	Settings []SettingChange // settings that change; of a new thing: those that are not the default
//	Refused  []ProblemItem   // why this is impossible; then nothing of the configuration can be applied
//	Dropped  int64           // how many messages the change removes; this needs force
//	Warning  string          // about settings that are seldom meant together, such as versioned and retention, and about where a new point or mirror starts
type Change = spec.Change

// SettingChange is a setting with its values before and after a change.
//
// Fields:
//
//	Setting string          // path of the setting, such as policy.retry.jitter
//	From    json.RawMessage // absent: the thing did not have the setting
//	To      json.RawMessage // absent: the thing does not have the setting any more
type SettingChange = spec.SettingChange

// Applied describes the configuration that was applied last.
//
// Fields:
//
//	Position domain.Position // of its config.applied event, which holds the configuration
//	At       time.Time       `json:"at"`
//	Actor    string          `json:"actor,omitempty"`
//	Drift    int             // how many channels, links, relays, mirrors, schedules and users differ from it now
//	ReplacesStartupFile bool // this broker was started with another file in --config, which is not in effect
//
// Methods:
//
//	// PruneWarning says that pruning spares no other file, and who has applied the configuration, if that is known.
//	PruneWarning() string
type Applied = spec.Applied

// Revision is a change of the catalog, as the log records it.
//
// Fields:
//
//	Position domain.Position // of its event
//	At       time.Time       `json:"at"`
//	Actor    string          `json:"actor,omitempty"`
//	Action   string          // apply follows the changes that a configuration made; one of create, change, delete, apply
//	Kind     string          `json:"kind" enum:"channel,link,relay,mirror,schedule,user,vhost,token,config,point"`
//	Name     string          // of a link: its channels and its match; of a configuration: the start of its digest
//	Settings []SettingChange // settings that changed; from is absent for a new object, and if the log no longer has the previous state
type Revision = spec.Revision

// Omission is something that a query has left out of its result, although the request asks for it.
//
// Fields:
//
//	Reason    string // retention, period (the default one), archive (it cannot be read), limit, gap, rights or unsupported; later releases may add others
//	Detail    string // what is left out, and how to get it, in words
//	Parameter string // the parameter with which another request gets the rest, such as since; absent if there is none
type Omission = spec.Omission

// RevisionPage is a page of the catalog's history, newest first.
//
// Fields:
//
//	Revisions  []Revision `json:"revisions" nullable:"false"`
//	NextCursor string     // absent on the last page
//	Omitted []Omission // what the response leaves out, apart from further pages
type RevisionPage = spec.RevisionPage

// ProblemItem is one thing that is wrong with a request.
//
// Fields:
//
//	Index  *int        // index of the message or receipt in the request, from 0
//	Line   int         // line in a configuration file, from 1
//	Field  string      // path of the field, such as policy.retry.jitter
//	Code   domain.Code `json:"code"`
//	Detail string      `json:"detail"`
type ProblemItem = spec.ProblemItem

// Duration is a time.Duration that is text in JSON, such as "1m30s".
//
// Methods:
//
//	// MarshalText implements encoding.TextMarshaler.
//	MarshalText() ([]byte, error)
//
//	// String formats the duration as Go does.
//	String() string
//
//	// UnmarshalText implements encoding.TextUnmarshaler.
//	UnmarshalText(text []byte) error
type Duration = spec.Duration

// Policy says how a channel treats its messages.
//
// Fields:
//
//	*QueuePolicy
//	DedupWindow    Duration   // deduplication window: how long the channel remembers a dedupId, whatever its cause or key
//	DeleteAfter    *Duration  // the queue or stream is deleted after this time without use; 0s: never
//	Audited        bool       // whether non-consuming reads are logged as access.read events; only operators may change this
//	Retention      *Retention // limits of a stream; the oldest messages that exceed a limit are removed
//	Versioned      *bool      // whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off
//	Producers      []string   // names that may publish to the channel: users, or else names that clients give themselves; none: everybody
//	PublishRate    float64    // rate limit: messages per second that each producer may publish to the channel; 0: no limit
//	ExpectedAlerts []string   // alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire
//	ExpectedWait   Duration   // how long messages may wait, with or without a consumer, before an alert fires; 0s: the usual thresholds
//
// Methods:
//
//	// Patch returns a patch that points to each field that the policy has. It omits expectedAlerts and expectedWait while they are unset.
//	Patch() (patch PolicyPatch)
type Policy = spec.Policy

// PolicyPatch sets some fields of a channel's policy.
//
// Fields:
//
//	Lease             *Duration  // lease of a delivery, unless the poll names another one; default 30s
//	MaxDeliveries     *int       // number of failed attempts after which a message becomes a dead letter; default 20; 0: never
//	Retry             RetryPatch `json:"retry,omitzero" topic:"Failures"`
//	NonRetryable      *[]string  // error classes that dead-letter a message without a retry
//	DeadLetterExpired *bool      // whether expired messages become dead letters; default false
//	DedupWindow       *Duration  // deduplication window: how long the channel remembers a dedupId, whatever its cause or key; default 10m
//	PriorityAgeing    *Duration  // priority ageing: a waiting message gains one priority level per interval; default 0s: never
//	MaxPriority       *int       // maximum priority in a standard queue; higher ones are capped; default 9
//	MessageTTL        *Duration  // message TTL, counted from arrival in the queue; an earlier expiry wins; default 0s: never
//	DeleteAfter       *Duration  // the queue or stream is deleted after this time without use; default 0s: never
//	DeadLetterTo        *string      // channel that gets copies of new dead letters; default "": no channel
//	DeadLetterKey       *string      // routing key of the copies in deadLetterTo; default "": they keep theirs
//	DeadLetterKeep      *bool        // whether a dead letter stays in the queue when deadLetterTo has a copy of it; default true
//	DeadLetterRetention *Duration    // how long the queue keeps dead letters; default 0s: forever
//	Circuit             CircuitPatch // circuit breakers of a FIFO queue
//	Audited *bool   // whether non-consuming reads are logged as access.read events; only operators may change this; default false
//	Paused  *string // reason for pausing delivery; default "": not paused
//	Retention RetentionPatch // limits of a stream; the oldest messages that exceed a limit are removed
//	Versioned *bool          // whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off; default false
//	Limit          LimitPatch // limits on the messages that wait in a queue
//	Producers      *[]string  // names that may publish to the channel: users, or else names that clients give themselves; default none: everybody
//	PublishRate    *float64   // rate limit: messages per second that each producer may publish to the channel; default 0: no limit
//	DeliveryRate   *float64   // rate limit: messages per second that a queue delivers; default 0: no limit
//	KeyConcurrency *int       // messages of one routing key that a standard queue has in flight at once; default 0: no limit
//	ProcessingTimeout *Duration // time after which an attempt fails, however often its lease was extended; default 0s: never
//	ExpectedAlerts *[]string // alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire
//	ExpectedWait   *Duration // how long messages may wait, with or without a consumer, before an alert fires; default 0s: the usual thresholds
//
// Methods:
//
//	// Or returns p, with the fields that it does not set taken from defaults.
//	Or(defaults PolicyPatch) PolicyPatch
//
//	// Warning describes a combination of settings that is valid but probably unintended, or returns "".
//	Warning() string
//
//	// Without returns p without the fields that have the same value in defaults.
//	Without(defaults PolicyPatch) PolicyPatch
type PolicyPatch = spec.PolicyPatch

// QueuePolicy has the fields that only queues have.
//
// Fields:
//
//	Lease               Duration // lease of a delivery, unless the poll names another one
//	MaxDeliveries       int      // number of failed attempts after which a message becomes a dead letter; 0: never
//	Retry               Retry    `json:"retry" required:"false"`
//	NonRetryable        []string // error classes that dead-letter a message without a retry
//	DeadLetterExpired   bool     // whether expired messages become dead letters
//	PriorityAgeing      Duration // priority ageing: a waiting message gains one priority level per interval; 0s: never
//	MaxPriority         int      // maximum priority in a standard queue; higher ones are capped
//	MessageTTL          Duration // message TTL, counted from arrival in the queue; an earlier expiry wins; 0s: never
//	DeadLetterTo        string   // channel that gets copies of new dead letters; "": no channel
//	DeadLetterKey       string   // routing key of the copies in deadLetterTo; "": they keep theirs
//	DeadLetterKeep      bool     // whether a dead letter stays in the queue when deadLetterTo has a copy of it
//	DeadLetterRetention Duration // how long the queue keeps dead letters; 0s: forever
//	Circuit             *Circuit // circuit breakers of a FIFO queue
//	Paused              string   // reason for pausing delivery; "": not paused
//	Limit               Limit    // limits on the messages that wait in a queue
//	DeliveryRate        float64  // rate limit: messages per second that a queue delivers; 0: no limit
//	KeyConcurrency      *int     // messages of one routing key that a standard queue has in flight at once; 0: no limit
//	ProcessingTimeout   Duration // time after which an attempt fails, however often its lease was extended; 0s: never
type QueuePolicy = spec.QueuePolicy

// Circuit is the group circuit of a Policy.
//
// Fields:
//
//	Enabled     bool     // whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key
//	CoolDown    Duration // time after which an open circuit is half-open, and delivers one message as a probe; 0s: never. A new value holds for circuits that open later
//	Threshold   int      // number of dead letters in a row that open the circuit of a routing key
//	SkipExpired bool     // with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later
type Circuit = spec.Circuit

// CircuitPatch sets some settings of circuits.
//
// Fields:
//
//	Enabled   *bool     // whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key; default true
//	CoolDown  *Duration // time after which an open circuit is half-open, and delivers one message as a probe; default 5m; 0s: never. A new value holds for circuits that open later
//	Threshold *int      // number of dead letters in a row that open the circuit of a routing key; default 1
//	SkipExpired *bool // with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later; default false
type CircuitPatch = spec.CircuitPatch

// Limit is the group limit of a Policy.
//
// Fields:
//
//	Messages int64  // how many messages may wait in a queue; 0: no limit
//	Bytes    int64  // how many bytes of payloads may wait in a queue; 0: no limit
//	Overflow string // what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo; one of reject, deadLetterOldest, dropOldest
type Limit = spec.Limit

// LimitPatch sets some limits of a queue.
//
// Fields:
//
//	Messages *int64  // how many messages may wait in a queue; default 0: no limit
//	Bytes    *int64  // how many bytes of payloads may wait in a queue; default 0: no limit
//	Overflow *string // what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo; default reject; one of reject, deadLetterOldest, dropOldest
type LimitPatch = spec.LimitPatch

// Retention is the group retention of a Policy.
//
// Fields:
//
//	Age      Duration // how long a stream keeps messages; 0s: forever
//	Bytes    int64    // how many bytes of payloads a stream keeps; 0: no limit
//	Messages int64    // how many messages a stream keeps; 0: no limit
type Retention = spec.Retention

// RetentionPatch sets some of a stream's retention limits.
//
// Fields:
//
//	Age      *Duration // how long a stream keeps messages; default 0s: forever
//	Bytes    *int64    // how many bytes of payloads a stream keeps; default 0: no limit
//	Messages *int64    // how many messages a stream keeps; default 0: no limit
type RetentionPatch = spec.RetentionPatch

// Retry is the group retry of a Policy.
//
// Fields:
//
//	Strategy  string   // retry backoff: exponential doubles the delay after each attempt, fixed keeps it; one of exponential, fixed
//	BaseDelay Duration // backoff before the first retry; given alone, it raises a lower maxDelay
//	MaxDelay  Duration // maximum backoff before a retry
//	Jitter    float64  // fraction of the backoff that is random, from 0 to 1
type Retry = spec.Retry

// PointSettings declares a replication point in a configuration.
//
// Fields:
//
//	Stream      string      `json:"stream"`
//	Point       string      `json:"point"`
//	From        string      // where a new point begins; default earliest. An existing point does not move; one of earliest, latest
//	Partitions  int         // 2 to 64 partitions make a consumer group. An existing point can change to a multiple of its number, and ignores a divisor; default: the partitions that the point has, or 1 for a new point
//	Match       *Match      // filter for all readers, with a pattern or headers as in a link; default: all messages
//	MaxAttempts int         // reported failures after which the point gives up on a message, 1 to 1000; default 5
//	ParkIn      string      // queue that gets a copy of such a message, while the point moves on; default: the point stops
//	Retry       *RetryPatch // backoff between attempts; the default maxDelay of a point is 30s
//	HoldKeys *bool // while parkIn has a message of a routing key, the point parks that key's later messages too, so that they stay in order; default: as the point has it, or with a new parkIn, whether that is a FIFO queue
//	SingleActive *bool // one reader is active, and the others wait and take over when it leaves. With several partitions, that holds for each of them anyway; false: a new reader ends the one before it; default: as the point has it, or false for a new point
//	ExpectedWait Duration // how long messages may wait for this point before an alert fires; default: the stream's expectedWait
//
// Methods:
//
//	// Complete fills in the defaults of the filter and of the failure policy. The default maxDelay is at least the base delay.
//	Complete() PointSettings
//
//	// Name returns the point's name as shown in a plan of configuration changes.
//	Name() string
//
//	// Settings returns the point's settings, with defaults filled in, for comparison when planning a configuration change.
//	Settings() Settings
//
//	// WithPolicy returns a copy of s with the given failure policy, omitting values that equal the defaults.
//	WithPolicy(maxAttempts int, parkIn string, retry Retry) PointSettings
type PointSettings = spec.PointSettings

// RetryPatch sets some settings of retries.
//
// Fields:
//
//	Strategy  *string   // retry backoff: exponential doubles the delay after each attempt, fixed keeps it; default exponential; one of exponential, fixed
//	BaseDelay *Duration // backoff before the first retry; given alone, it raises a lower maxDelay; default 1s
//	MaxDelay  *Duration // maximum backoff before a retry; default 1h
//	Jitter    *float64  // fraction of the backoff that is random, from 0 to 1; default 0.2
//
// Methods:
//
//	// Warning describes retry backoff settings that are valid but probably unintended, or returns "".
//	Warning() string
type RetryPatch = spec.RetryPatch

// Actions of a Change.
const (
	ActionCreate = spec.ActionCreate
	ActionChange = spec.ActionChange
	ActionDelete = spec.ActionDelete
	ActionKeep   = spec.ActionKeep
)

// ContentYAML is the content type of a Configuration in YAML.
const ContentYAML = "application/yaml"
