package replication

import "leat/eventstore"

// Sink takes the messages that a tail has read, in the order of their commits. One
// goroutine calls all methods. They must not block for long, because the tail does not read
// meanwhile.
type Sink interface {
	// Live tells the sink that it will receive every commit from now on. Any message that a later read of the log table
	// does not see is therefore sure to reach the sink. The tail may call Live twice without Interrupted in between.
	Live()
	// Interrupted reports that the sink may miss commits until the next Live.
	Interrupted()
	// Wants reports whether this broker has a subscription to the stream. If not, the tail skips copying the payload.
	// The tail calls it for every row, passing the stream's new end offset, so that a subscription that starts before
	// the row is visible in the log table can still learn of it.
	Wants(channel eventstore.ChannelID, end eventstore.Offset) bool
	// Message takes one message. The sink may keep it.
	Message(channel eventstore.ChannelID, message *eventstore.StreamMessage)
	// Batch announces n routed copies that share one log row, starting at the given offset. That row has no payloads:
	// they are in the rows of the original messages.
	Batch(channel eventstore.ChannelID, first eventstore.Offset, n int)
	// Flush tells the sink to deliver the messages that it has. The tail calls it when no
	// more data has arrived, or after some hundred messages.
	Flush()
}

// Silent is a sink that wants no messages.
type Silent struct{}

// Live does nothing.
func (Silent) Live() {}

// Interrupted does nothing.
func (Silent) Interrupted() {}

// Wants returns false.
func (Silent) Wants(eventstore.ChannelID, eventstore.Offset) bool { return false }

// Message does nothing.
func (Silent) Message(eventstore.ChannelID, *eventstore.StreamMessage) {}

// Batch does nothing.
func (Silent) Batch(eventstore.ChannelID, eventstore.Offset, int) {}

// Flush does nothing.
func (Silent) Flush() {}
