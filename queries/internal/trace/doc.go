// Package trace follows a message: its state and history, its copies, and its causes and effects (docs/guides/causes.md).
//
// A lineage goes up to the origin, and then down a generation at a time, by the message.routed events. It is the same for
// each of its messages (TestG6FamilyFromAnyMember). For finished messages, its cost does not grow with the log
// (TestG6CostOfAFamily_Long). It marks the parts that it leaves out, and has cursors to read them (TestG6FamilyInParts).
//
// A flow lists the message, then its ancestors, its descendants and its other relatives, the nearest first. Each page is
// sorted by ID. A dropped message that had causes of its own splits the flow, because only it named them.
//
// The projection "causes" indexes the effects of each message. A flow searches the newest 100,000 events itself, so it has a
// message as soon as that is published. If the projection is further behind, the flow is truncated, and a wait for it stays
// pending. A wait counts the messages that the user may not read, without naming them. Discarded, purged, skipped and expired
// messages are finished, but a dead letter that retention has removed stays a failure. So does one that its queue has moved to an
// error queue, until it is returned.
//
// Reading order: message.go, lineage.go, family.go, copies.go, pauses.go, departures.go, forwards.go, returns.go, causes.go, flow.go,
// flow_walk.go, flow_progress.go.
package trace
