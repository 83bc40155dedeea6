// Package kinds states the properties of each kind of event: what it does to messages, which counter it feeds, and
// where it holds personal data.
//
// Code in eventstore asks Of. SQL needs literal lists for its query plans, and other folders cannot import this package,
// so they spell their lists out, and TestLists compares those with the table. A list that has exactly the kinds with one
// property passes as it is. Any other list says what it means in a comment, for example
//
//	-- kinds: settles - message.dead_lettered
//
// The names are those of Properties. At the end of a line, the comment covers that line. On a line of its own, it covers
// everything up to the next blank line. Lists about a single subject other than messages, such as points, need none.
package kinds

import "leat/eventstore/domain"

// Row has the properties of one kind.
type Row struct {
	Kind domain.Kind
	Is   Role

	State    State  // the messages' state after the event, as in leat.effects
	Attempts int    // amount added to the messages' attempt count; Restart resets the count
	Counter  string // the column of leat.channel_minutes that counts the event's messages

	// Personal data: the parts of the event that hold message data, which an erasure must remove.
	Columns []string // columns of leat.events
	Texts   []string // members of data that may quote a message, and become "erased"
	Members []string // fields of the event's data that each need a specific edit in package erasure
}

// Role is a bit set of the roles that an event kind can have.
type Role uint8

// The roles of a kind.
const (
	Arrives Role = 1 << iota // the event brings messages into a channel
	Settles                  // the event ends a delivery
	Fails                    // the event counts as a failure of its messages
	Ends                     // the event's messages never return to their queue, not even as dead letters
	Catalog                  // the event changes a catalog table
	Context                  // the event has no personal data, but an erasure needs it to interpret others
)

// State is the state of a message in its queue.
type State string

// The states in which an event can leave its messages. An event kind without a State does not change theirs.
const (
	Ready    State = "ready"
	Delayed  State = "delayed"
	InFlight State = "in flight"
	Dead     State = "dead"
	Gone     State = "gone"
)

// Restart is the value of Row.Attempts for events that reset the attempt count to 0.
const Restart = -2

// Has reports whether the kind has a role.
func (r Row) Has(role Role) bool { return r.Is&role != 0 }

// Personal reports whether events of the kind can hold personal data.
func (r Row) Personal() bool { return r.Columns != nil || r.Texts != nil || r.Members != nil }

// Properties returns the event kind's properties, under the names used in the source annotations that TestLists checks.
func (r Row) Properties() map[string]bool {
	return map[string]bool{
		"arrives": r.Has(Arrives), "settles": r.Has(Settles), "fails": r.Has(Fails), "ends": r.Has(Ends), "catalog": r.Has(Catalog),
		"moves": r.State != "", "leases": r.State == InFlight, "leaves": r.State == Gone, "counted": r.Counter != "",
		"personal": r.Personal(), "texts": r.Texts != nil, "members": r.Members != nil,
	}
}

// Of returns the row of a kind. A kind that this release does not know has no properties.
func Of(kind domain.Kind) Row { return byKind[kind] }

var byKind = func() map[domain.Kind]Row {
	rows := make(map[domain.Kind]Row, len(Table))
	for _, r := range Table {
		rows[r.Kind] = r
	}
	return rows
}()

var (
	routingKeyFields  = []string{"routing_key"}
	failureTextFields = []string{"detail", "errorClass", "stack"}
)

// Table has a row for each value of leat.event_kind.
var Table = []Row{
	{Kind: "channel.declared", Is: Catalog | Context},
	{Kind: "channel.altered", Is: Catalog},
	{Kind: "channel.deleted", Is: Catalog | Context},
	{
		Kind: "message.published", Is: Arrives, Counter: "published",
		Columns: []string{"payload", "headers", "content_type", "routing_key"}, Members: []string{"dedupId", "keyVersion"},
	},
	{Kind: "message.altered", State: Delayed},
	{Kind: "message.delivered", State: InFlight, Attempts: +1, Counter: "delivered", Columns: routingKeyFields},
	{Kind: "message.extended", State: InFlight},
	{Kind: "message.acked", Is: Settles | Ends, State: Gone, Counter: "acked"},
	{Kind: "message.retried", Is: Settles | Fails, State: Delayed, Counter: "retried", Texts: failureTextFields},
	{Kind: "message.lease_expired", Is: Settles | Fails, State: Delayed, Counter: "lease_expired"}, // no text to erase: only the broker writes the failure detail
	{Kind: "message.released", Is: Settles, State: Ready, Attempts: -1, Counter: "released"},
	{Kind: "message.dead_lettered", Is: Settles | Fails, State: Dead, Counter: "dead_lettered", Texts: failureTextFields},
	{Kind: "message.expired", State: Gone, Counter: "expired"}, // message.dead_lettered may follow
	{Kind: "message.purged", Is: Ends, State: Gone, Counter: "purged"},
	{Kind: "message.discarded", Is: Settles | Ends, State: Gone, Counter: "discarded", Texts: failureTextFields},
	{Kind: "message.routed"},
	{
		Kind: "message.copied", Is: Arrives, Counter: "copied",
		Columns: []string{"headers", "routing_key"}, Members: []string{"keys", "keyVersions"},
	},
	{Kind: "message.recovered", State: Ready, Attempts: Restart, Counter: "recovered"},
	{Kind: "message.redriven", Is: Ends, State: Gone, Counter: "recovered"},
	{Kind: "message.erased"},
	{Kind: "circuit.opened", Columns: routingKeyFields, Texts: []string{"reason"}},
	{Kind: "circuit.half_opened", Columns: routingKeyFields},
	{Kind: "circuit.closed", Columns: routingKeyFields},
	{Kind: "link.declared", Is: Catalog},
	{Kind: "link.altered", Is: Catalog},
	{Kind: "link.deleted", Is: Catalog},
	{Kind: "stream.trimmed"},
	{Kind: "stream.closed"},
	{Kind: "stream.indexed", Columns: routingKeyFields, Members: []string{"keyVersions"}},
	{Kind: "point.created"},
	{Kind: "point.committed"},
	{Kind: "point.reset"},
	{Kind: "point.altered", Texts: []string{"reason"}, Members: []string{"paused"}},
	{Kind: "point.deleted"},
	{Kind: "log.sealed"},
	{Kind: "log.resealed"},
	{Kind: "log.archived"},
	{Kind: "log.dropped", Members: []string{"circuits", "keyVersions", "points"}},
	{Kind: "log.restored"},
	{Kind: "log.named"},
	{Kind: "log.advanced"},
	{Kind: "republish.started"},
	{Kind: "republish.resumed"},
	{Kind: "republish.advanced"},
	{Kind: "republish.finished"},
	{Kind: "relay.declared", Is: Catalog},
	{Kind: "relay.skipped"}, // nothing to erase: the failed source row never became a message
	{Kind: "relay.deleted", Is: Catalog},
	{Kind: "mirror.declared", Is: Catalog},
	{Kind: "mirror.skipped", Is: Catalog, Texts: []string{"failure"}},
	{Kind: "mirror.deleted", Is: Catalog},
	{Kind: "schedule.declared", Is: Catalog, Members: []string{"payload", "headers", "content_type", "routing_key"}},
	{Kind: "schedule.skipped"},
	{Kind: "schedule.deleted", Is: Catalog | Context},
	{Kind: "projection.stopped"},
	{Kind: "projection.started"},
	{Kind: "projection.failed", Texts: []string{"error"}},
	{Kind: "projection.retried", Texts: []string{"error"}},
	{Kind: "projection.skipped", Texts: []string{"error"}},
	{Kind: "projection.rebuild_started"},
	{Kind: "projection.rebuilt"},
	{Kind: "user.created", Is: Catalog},
	{Kind: "user.altered", Is: Catalog},
	{Kind: "user.deleted", Is: Catalog},
	{Kind: "user.logged_in"},
	{Kind: "user.logged_out"},
	{Kind: "token.created", Is: Catalog},
	{Kind: "token.revoked", Is: Catalog},
	{Kind: "access.denied"},
	{Kind: "access.read"},
	{Kind: "vhost.declared", Is: Catalog},
	{Kind: "vhost.deleted", Is: Catalog},
	{Kind: "config.applied", Is: Catalog, Members: []string{"configuration", "files"}},
	{Kind: "broker.started"},
	{Kind: "broker.stopped"},
	{Kind: "views.rebuild_started"},
	{Kind: "catalog.snapshot", Members: []string{"rows"}},
	{Kind: "producer.advanced", Is: Catalog, Members: []string{"producer", "seq"}},
	{Kind: "relay.advanced", Is: Catalog},
	{Kind: "schedule.advanced", Is: Catalog | Context},
}
