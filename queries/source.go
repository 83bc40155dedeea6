package queries

import (
	"context"
	"time"

	"leat/eventstore"
)

// eventSource looks up events for the queries about messages: Message, History, Lineage, Flow and Find. The queries
// interpret the events, so they return the same results for every source.
type eventSource interface {
	// ancestry returns a message, the message that it was copied from, and so on. It ends at the origin, or after the
	// given number of steps. It returns nothing if the message does not exist.
	ancestry(ctx context.Context, id eventstore.MessageID, steps int) ([]messageCreation, error)
	// creations returns how each message entered its channel, in any order, omitting unknown messages.
	creations(ctx context.Context, ids []eventstore.MessageID) ([]messageCreation, error)
	// newCausedMessageFinder returns a function, valid for one query, that finds the messages caused by given messages. If
	// complete is false, the index lags too far behind the log and the function may miss some.
	newCausedMessageFinder(ctx context.Context) (find causedMessageFinder, complete bool, err error)
	// notFoundError returns the error for a message that the source does not have.
	notFoundError(ctx context.Context, id eventstore.MessageID) error
	// history returns the first events of a message after a position.
	history(ctx context.Context, b *messageCreation, after cursor, limit int) ([]Event, error)
	// checkHistory returns an error if events may be missing after the last page of a history.
	checkHistory(ctx context.Context, b *messageCreation, events []Event) error
	// fillContent fills in the content of a message and the time of its origin, and returns the current time.
	fillContent(ctx context.Context, b *messageCreation, m *Message) (now time.Time, err error)
	// excerpts returns the headers and the start of the payload of each message, in the order given.
	excerpts(ctx context.Context, list []messageCreation) ([]contentExcerpt, error)
	stateTransitions(ctx context.Context) (transitionsByKind, error)

	// familyEvents returns the events of the given messages, sorted by message and position. If there are more than
	// limit events, some messages' events may be omitted.
	familyEvents(ctx context.Context, list []messageCreation, limit int) ([]familyEvent, error)
	// copies returns the first copies that the given routing events made, sorted by event and ID, excluding the known
	// IDs.
	copies(ctx context.Context, routes []routedEventRef, known []eventstore.MessageID, after eventstore.MessageID, limit int) ([]messageCreation, error)
	// pauseEvents returns for each message at least those events of its queue that began or ended a pause, in order.
	pauseEvents(ctx context.Context, list []messageCreation) ([][]pauseStateEvent, error)

	now(ctx context.Context) (time.Time, error)
	channelNames(ctx context.Context) ([]ChannelName, error)
	// searchablePositions returns the positions that a search covers.
	searchablePositions(ctx context.Context, f *EventsFilter) (positionRange, error)
	// findHits searches the newest part of a position range, and returns the lowest position searched. Hits are sorted
	// newest first. Those beyond limit may be omitted.
	findHits(ctx context.Context, f *FindFilter, all positionRange, limit int) (hits []searchHit, low eventstore.Position, err error)
	// findEndings is like findHits, but finds the events with which messages have ended as the filter says.
	findEndings(ctx context.Context, f *FindFilter, all positionRange, limit int) (hits []searchHit, low eventstore.Position, err error)
	// checkRetained returns an error if the source has lost a position.
	checkRetained(ctx context.Context, p eventstore.Position) error
}

// liveLog is the source that reads PostgreSQL. Its methods are beside their statements.
type liveLog struct{ q *Queries }

// routedEventRef is an event that has made copies of a message.
type routedEventRef struct {
	parent   eventstore.MessageID
	position eventstore.Position
}
