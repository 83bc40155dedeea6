package spec

// Kinds and modes of channels.
const (
	Queue    = "queue"    // channel kind: consumers share the stored messages and settle each one
	Stream   = "stream"   // channel kind: every consumer reads all messages in order, from its own position
	Standard = "standard" // queue mode: messages arrive in order only if there is a single consumer
	FIFO     = "fifo"     // queue mode: a routing key's messages are delivered in order, one delivery at a time
	Exchange = "exchange" // channel kind: stores nothing and routes messages along its links
)

// Types of exchanges. The type fixes the match type of all links of the exchange.
const (
	Direct  = "direct"  // exchange type whose links use MatchExact
	Fanout  = "fanout"  // exchange type whose links use MatchAll
	Topic   = "topic"   // exchange type whose links use MatchTopic
	Headers = "headers" // exchange type whose links use MatchHeaders
)

// Match types of links. An exchange's type determines the match type of its links: for example, Direct requires
// MatchExact, and Fanout requires MatchAll. The exception is MatchUnmatched, which any exchange may use.
const (
	MatchAll       = "all"       // matches every message
	MatchExact     = "exact"     // matches one routing key, byte for byte
	MatchTopic     = "topic"     // words separated by dots: * is one word, # is any number of words
	MatchHeaders   = "headers"   // matches header values and their types; null matches any value
	MatchUnmatched = "unmatched" // messages that match no other link of the channel; also for exchanges of any type
)

// Modes of MatchHeaders: a message needs all headers of the match, or any header of it.
const (
	AllHeaders = "all"
	AnyHeader  = "any"
)

// Roles of users.
const (
	RoleAdmin       = "admin"       // may do everything
	RoleOperator    = "operator"    // may do everything but change users
	RoleAuditor     = "auditor"     // may read everything
	RoleMonitor     = "monitor"     // may get all metrics
	RoleApplication = "application" // may do what its permissions allow
)

// Rights of a permission.
const (
	RightConfigure = "configure" // declare, change and delete channels, links and their policies
	RightPublish   = "publish"   // publish messages
	RightConsume   = "consume"   // poll, consume, settle, subscribe and commit
	RightRecover   = "recover"   // recover and purge dead letters, and open or close circuits
	RightRead      = "read"      // look at messages, and at the log
	RightCancel    = "cancel"    // cancel waiting messages, which RightRecover allows too
)
