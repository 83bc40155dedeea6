package eventstore

import (
	"fmt"

	"leat/eventstore/internal/kinds"
)

// The kinds of events. docs/reference/events.md has their comments.
const (
	ChannelDeclared     Kind = "channel.declared"      // a channel was created
	ChannelAltered      Kind = "channel.altered"       // its policy was changed
	ChannelDeleted      Kind = "channel.deleted"       // it was deleted, with its messages and links
	MessagePublished    Kind = "message.published"     // a message was published; the event holds its payload
	MessageAltered      Kind = "message.altered"       // a waiting message got another time or priority
	MessageDelivered    Kind = "message.delivered"     // a consumer got messages, under a lease
	MessageExtended     Kind = "message.extended"      // their leases were extended
	MessageAcked        Kind = "message.acked"         // a consumer has processed the messages
	MessageRetried      Kind = "message.retried"       // the messages failed, and will be delivered again
	MessageLeaseExpired Kind = "message.lease_expired" // the lease ended before the messages were settled
	MessageReleased     Kind = "message.released"      // a consumer gave messages back, without counting the attempt
	MessageDeadLettered Kind = "message.dead_lettered" // the messages became dead letters
	MessageExpired      Kind = "message.expired"       // the messages' TTL expired
	MessagePurged       Kind = "message.purged"        // an operator, a retention or a full queue removed messages
	MessageDiscarded    Kind = "message.discarded"     // a consumer dropped the messages
	MessageRouted       Kind = "message.routed"        // links copied the messages
	MessageCopied       Kind = "message.copied"        // copies came into a channel; their origins hold the payloads
	MessageRecovered    Kind = "message.recovered"     // dead letters came back to their queue
	MessageRedriven     Kind = "message.redriven"      // dead letters, or returned messages of an error queue, left for another channel, as new messages
	MessageErased       Kind = "message.erased"        // messages were erased; the event lists the edits of other events
	CircuitOpened       Kind = "circuit.opened"        // the messages of a FIFO key go to the dead-letter queue
	CircuitHalfOpened   Kind = "circuit.half_opened"   // the broker delivers one message of the key as a probe
	CircuitClosed       Kind = "circuit.closed"        // the key is delivered again
	LinkDeclared        Kind = "link.declared"         // a link was created
	LinkAltered         Kind = "link.altered"          // a link was enabled, disabled, or got another routing key
	LinkDeleted         Kind = "link.deleted"          // a link was deleted
	StreamTrimmed       Kind = "stream.trimmed"        // a stream's retention removed its oldest messages
	StreamClosed        Kind = "stream.closed"         // a client of Durable Streams has closed a stream: it takes no more messages
	StreamIndexed       Kind = "stream.indexed"        // a stream became versioned; the event has the versions of a page of its earlier messages
	PointCreated        Kind = "point.created"         // a replication point was created
	PointCommitted      Kind = "point.committed"       // a consumer has processed all messages up to an offset
	PointReset          Kind = "point.reset"           // an operator moved a replication point
	PointAltered        Kind = "point.altered"         // a replication point was paused or resumed, its settings or attempt count changed, or it skipped a failed message or removed ones
	PointDeleted        Kind = "point.deleted"         // a replication point was deleted
	LogSealed           Kind = "log.sealed"            // the digest of the log up to here
	LogResealed         Kind = "log.resealed"          // sealed events got new digests, for an erasure
	LogArchived         Kind = "log.archived"          // a range of the log was written to an archive
	LogDropped          Kind = "log.dropped"           // the retention of the log dropped its beginning
	LogRestored         Kind = "log.restored"          // the database was restored, copied or set back
	LogAdvanced         Kind = "log.advanced"          // the server came up without proof that it has lost nothing, so IDs jumped ahead
	LogNamed            Kind = "log.named"             // an operator gave the log a name, or removed it
	RepublishStarted    Kind = "republish.started"     // a range of past messages is being republished
	RepublishResumed    Kind = "republish.resumed"     // a republish continues after an interruption
	RepublishAdvanced   Kind = "republish.advanced"    // a republish has published another page
	RepublishFinished   Kind = "republish.finished"    // a republish has published its last page
	RelayDeclared       Kind = "relay.declared"        // a relay was created
	RelaySkipped        Kind = "relay.skipped"         // an operator made a relay leave out a row
	RelayDeleted        Kind = "relay.deleted"         // a relay was deleted
	MirrorDeclared      Kind = "mirror.declared"       // a mirror was created, or got another source or target
	MirrorSkipped       Kind = "mirror.skipped"        // an operator made a mirror leave out a message
	MirrorDeleted       Kind = "mirror.deleted"        // a mirror was deleted
	ScheduleDeclared    Kind = "schedule.declared"     // a schedule was created, got other settings, or was paused or resumed
	ScheduleSkipped     Kind = "schedule.skipped"      // a schedule was due several times before a broker could publish, and has published one message; with the reason overlap, it has published none, because its last regular run was unfinished
	ScheduleDeleted     Kind = "schedule.deleted"      // a schedule was deleted

	UserCreated   Kind = "user.created"    // a user was created
	UserAltered   Kind = "user.altered"    // the role, the permissions or the password of a user were changed
	UserDeleted   Kind = "user.deleted"    // a user was deleted, with its tokens
	UserLoggedIn  Kind = "user.logged_in"  // a user logged in
	UserLoggedOut Kind = "user.logged_out" // a user logged out
	TokenCreated  Kind = "token.created"   // a token was created for a user
	TokenRevoked  Kind = "token.revoked"   // a token was revoked
	AccessDenied  Kind = "access.denied"   // a request was refused for lack of credentials or rights
	AccessRead    Kind = "access.read"     // a client read messages of an audited channel without taking them, and perhaps again in the next 10 minutes

	VHostDeclared Kind = "vhost.declared" // an AMQP virtual host was declared, or its permissions or policies changed
	VHostDeleted  Kind = "vhost.deleted"  // the permissions and policies of a virtual host were removed

	ConfigApplied Kind = "config.applied" // a configuration file was applied; the event holds it

	BrokerStarted       Kind = "broker.started"        // a broker was started; the event has its version, and the settings on which the record depends
	BrokerStopped       Kind = "broker.stopped"        // a broker has shut down
	ViewsRebuildStarted Kind = "views.rebuild_started" // an operator had the queue views emptied, to rebuild the read models from the log

	CatalogSnapshot  Kind = "catalog.snapshot"  // a page of the catalog as of a position, where a rebuild can start
	ProducerAdvanced Kind = "producer.advanced" // a stream accepted a numbered request of a Durable Streams producer
	RelayAdvanced    Kind = "relay.advanced"    // a relay moved its position in its table
	ScheduleAdvanced Kind = "schedule.advanced" // a schedule published its message or skipped a run, and has a new due time

	ProjectionStopped        Kind = "projection.stopped"         // an operator stopped a projection
	ProjectionStarted        Kind = "projection.started"         // an operator started a projection again
	ProjectionFailed         Kind = "projection.failed"          // a projection waits at an event that it cannot process
	ProjectionRetried        Kind = "projection.retried"         // a projection tries that event again
	ProjectionSkipped        Kind = "projection.skipped"         // a projection continues after that event
	ProjectionRebuildStarted Kind = "projection.rebuild_started" // a new generation of a projection is being built from the log
	ProjectionRebuilt        Kind = "projection.rebuilt"         // the new generation has replaced the old one
)

// Kinds lists all kinds that this version writes.
func Kinds() []Kind {
	all := make([]Kind, len(kinds.Table))
	for i, row := range kinds.Table {
		all[i] = row.Kind
	}
	return all
}

// ParseKind accepts one of Kinds.
func ParseKind(s string) (Kind, error) {
	if kinds.Of(Kind(s)).Kind == "" {
		return "", fmt.Errorf("parse kind %q: no such kind of event", s)
	}
	return Kind(s), nil
}
