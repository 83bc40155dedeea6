package eventstore

import (
	"fmt"

	"leat/eventstore/domain"
	"leat/eventstore/internal/kinds"
)

// The kinds of events. docs/reference/events.md has their comments.
const (
	ChannelDeclared     domain.Kind = "channel.declared"      // a channel was created
	ChannelAltered      domain.Kind = "channel.altered"       // its policy was changed
	ChannelDeleted      domain.Kind = "channel.deleted"       // it was deleted, with its messages and links
	MessagePublished    domain.Kind = "message.published"     // a message was published; the event holds its payload
	MessageAltered      domain.Kind = "message.altered"       // a waiting message got another time or priority
	MessageDelivered    domain.Kind = "message.delivered"     // a consumer got messages, under a lease
	MessageExtended     domain.Kind = "message.extended"      // their leases were extended
	MessageAcked        domain.Kind = "message.acked"         // a consumer has processed the messages
	MessageRetried      domain.Kind = "message.retried"       // the messages failed, and will be delivered again
	MessageLeaseExpired domain.Kind = "message.lease_expired" // the lease ended before the messages were settled
	MessageReleased     domain.Kind = "message.released"      // a consumer gave messages back, without counting the attempt
	MessageDeadLettered domain.Kind = "message.dead_lettered" // the messages became dead letters
	MessageExpired      domain.Kind = "message.expired"       // the messages' TTL expired
	MessagePurged       domain.Kind = "message.purged"        // an operator, a retention or a full queue removed messages
	MessageDiscarded    domain.Kind = "message.discarded"     // a consumer dropped the messages
	MessageRouted       domain.Kind = "message.routed"        // links copied the messages
	MessageCopied       domain.Kind = "message.copied"        // copies came into a channel; their origins hold the payloads
	MessageRecovered    domain.Kind = "message.recovered"     // dead letters came back to their queue
	MessageRedriven     domain.Kind = "message.redriven"      // dead letters, or returned messages of an error queue, left for another channel, as new messages
	MessageErased       domain.Kind = "message.erased"        // messages were erased; the event lists the edits of other events
	CircuitOpened       domain.Kind = "circuit.opened"        // the messages of a FIFO key go to the dead-letter queue
	CircuitHalfOpened   domain.Kind = "circuit.half_opened"   // the broker delivers one message of the key as a probe
	CircuitClosed       domain.Kind = "circuit.closed"        // the key is delivered again
	LinkDeclared        domain.Kind = "link.declared"         // a link was created
	LinkAltered         domain.Kind = "link.altered"          // a link was enabled, disabled, or got another routing key
	LinkDeleted         domain.Kind = "link.deleted"          // a link was deleted
	StreamTrimmed       domain.Kind = "stream.trimmed"        // a stream's retention removed its oldest messages
	StreamClosed        domain.Kind = "stream.closed"         // a client of Durable Streams has closed a stream: it takes no more messages
	StreamIndexed       domain.Kind = "stream.indexed"        // a stream became versioned; the event has the versions of a page of its earlier messages
	PointCreated        domain.Kind = "point.created"         // a replication point was created
	PointCommitted      domain.Kind = "point.committed"       // a consumer has processed all messages up to an offset
	PointReset          domain.Kind = "point.reset"           // an operator moved a replication point
	PointAltered        domain.Kind = "point.altered"         // a replication point was paused or resumed, its settings or attempt count changed, or it skipped a failed message or removed ones
	PointDeleted        domain.Kind = "point.deleted"         // a replication point was deleted
	LogSealed           domain.Kind = "log.sealed"            // the digest of the log up to here
	LogResealed         domain.Kind = "log.resealed"          // sealed events got new digests, for an erasure
	LogArchived         domain.Kind = "log.archived"          // a range of the log was written to an archive
	LogDropped          domain.Kind = "log.dropped"           // the retention of the log dropped its beginning
	LogRestored         domain.Kind = "log.restored"          // the database was restored, copied or set back
	LogAdvanced         domain.Kind = "log.advanced"          // the server came up without proof that it has lost nothing, so IDs jumped ahead
	LogNamed            domain.Kind = "log.named"             // an operator gave the log a name, or removed it
	RepublishStarted    domain.Kind = "republish.started"     // a range of past messages is being republished
	RepublishResumed    domain.Kind = "republish.resumed"     // a republish continues after an interruption
	RepublishAdvanced   domain.Kind = "republish.advanced"    // a republish has published another page
	RepublishFinished   domain.Kind = "republish.finished"    // a republish has published its last page
	RelayDeclared       domain.Kind = "relay.declared"        // a relay was created
	RelaySkipped        domain.Kind = "relay.skipped"         // an operator made a relay leave out a row
	RelayDeleted        domain.Kind = "relay.deleted"         // a relay was deleted
	MirrorDeclared      domain.Kind = "mirror.declared"       // a mirror was created, or got another source or target
	MirrorSkipped       domain.Kind = "mirror.skipped"        // an operator made a mirror leave out a message
	MirrorDeleted       domain.Kind = "mirror.deleted"        // a mirror was deleted
	ScheduleDeclared    domain.Kind = "schedule.declared"     // a schedule was created, got other settings, or was paused or resumed
	ScheduleSkipped     domain.Kind = "schedule.skipped"      // a schedule was due several times before a broker could publish, and has published one message; with the reason overlap, it has published none, because its last regular run was unfinished
	ScheduleDeleted     domain.Kind = "schedule.deleted"      // a schedule was deleted

	UserCreated   domain.Kind = "user.created"    // a user was created
	UserAltered   domain.Kind = "user.altered"    // the role, the permissions or the password of a user were changed
	UserDeleted   domain.Kind = "user.deleted"    // a user was deleted, with its tokens
	UserLoggedIn  domain.Kind = "user.logged_in"  // a user logged in
	UserLoggedOut domain.Kind = "user.logged_out" // a user logged out
	TokenCreated  domain.Kind = "token.created"   // a token was created for a user
	TokenRevoked  domain.Kind = "token.revoked"   // a token was revoked
	AccessDenied  domain.Kind = "access.denied"   // a request was refused for lack of credentials or rights
	AccessRead    domain.Kind = "access.read"     // a client read messages of an audited channel without taking them, and perhaps again in the next 10 minutes

	VHostDeclared domain.Kind = "vhost.declared" // an AMQP virtual host was declared, or its permissions or policies changed
	VHostDeleted  domain.Kind = "vhost.deleted"  // the permissions and policies of a virtual host were removed

	ConfigApplied domain.Kind = "config.applied" // a configuration file was applied; the event holds it

	BrokerStarted       domain.Kind = "broker.started"        // a broker was started; the event has its version, and the settings on which the record depends
	BrokerStopped       domain.Kind = "broker.stopped"        // a broker has shut down
	ViewsRebuildStarted domain.Kind = "views.rebuild_started" // an operator had the queue views emptied, to rebuild the read models from the log

	CatalogSnapshot  domain.Kind = "catalog.snapshot"  // a page of the catalog as of a position, where a rebuild can start
	ProducerAdvanced domain.Kind = "producer.advanced" // a stream accepted a numbered request of a Durable Streams producer
	RelayAdvanced    domain.Kind = "relay.advanced"    // a relay moved its position in its table
	ScheduleAdvanced domain.Kind = "schedule.advanced" // a schedule published its message or skipped a run, and has a new due time

	ProjectionStopped        domain.Kind = "projection.stopped"         // an operator stopped a projection
	ProjectionStarted        domain.Kind = "projection.started"         // an operator started a projection again
	ProjectionFailed         domain.Kind = "projection.failed"          // a projection waits at an event that it cannot process
	ProjectionRetried        domain.Kind = "projection.retried"         // a projection tries that event again
	ProjectionSkipped        domain.Kind = "projection.skipped"         // a projection continues after that event
	ProjectionRebuildStarted domain.Kind = "projection.rebuild_started" // a new generation of a projection is being built from the log
	ProjectionRebuilt        domain.Kind = "projection.rebuilt"         // the new generation has replaced the old one
)

// Kinds lists all kinds that this version writes.
func Kinds() []domain.Kind {
	all := make([]domain.Kind, len(kinds.Table))
	for i, row := range kinds.Table {
		all[i] = row.Kind
	}
	return all
}

// ParseKind accepts one of Kinds.
func ParseKind(s string) (domain.Kind, error) {
	if kinds.Of(domain.Kind(s)).Kind == "" {
		return "", fmt.Errorf("parse kind %q: no such kind of event", s)
	}
	return domain.Kind(s), nil
}
