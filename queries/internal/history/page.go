package history

import (
	"context"
	"errors"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/record"
)

// minPageMessages is the number of messages from which it takes fewer statements to load them together.
const minPageMessages = 4

// Arrival identifies a message to load.
type Arrival struct {
	ID       domain.MessageID
	Position domain.Position // of the event that published or copied it; 0 if unknown
}

// PageRequest asks for the content and the histories of messages.
type PageRequest struct {
	Messages    []Arrival
	Channels    []domain.ChannelID // the messages are in these; nil if they may be in any
	Consecutive bool               // their channels got no other messages between them
	MaxBytes    int                // limits the payloads, and separately the histories
}

// Page is a view that has loaded some messages together, so that replaying them reads nothing more. Their events are reduced
// by record.OwnPartOf, and their creations may lack the Cause. It leaves any other message to the view, including those
// that are gone or incomplete, for which the view has the right error.
type Page struct {
	*View
	Covered int // how many of the requested messages it has dealt with, from the first on

	messages map[domain.MessageID]*loadedMessage
	now      time.Time
}

// loadedMessage has what the replay of a message needs.
type loadedMessage struct {
	record.Creation
	origin *record.Event   // has the content
	events []*record.Event // in order; the messages of a batch share them

	index     int               // in the request
	positions []domain.Position // of its events in the database
}

// ownEvent returns the event that created the message, or nil.
func (m *loadedMessage) ownEvent() *record.Event {
	if i := slices.IndexFunc(m.events, func(e *record.Event) bool { return e.Position == m.Position }); i >= 0 {
		return m.events[i]
	}
	return nil
}

// hasErasedContent reports whether an erasure has come between the reads of the content and of the history.
func (m *loadedMessage) hasErasedContent() bool {
	return m.origin.Payload != nil && slices.ContainsFunc(m.events, func(e *record.Event) bool { return e.Kind == eventstore.MessageErased })
}

// errPageTooLarge ends the attempt to load messages whose histories exceed MaxBytes.
var errPageTooLarge = errors.New("the histories are too large for one page")

// LoadPage loads as many of the first messages as fit into MaxBytes. The page covers at least one.
func (v *View) LoadPage(ctx context.Context, r PageRequest) (*Page, error) {
	for len(r.Messages) >= minPageMessages {
		if page, err := newPageLoader(v, r).load(ctx); !errors.Is(err, errPageTooLarge) {
			return page, err
		}
		r.Messages = r.Messages[:len(r.Messages)/2]
	}
	return &Page{View: v, Covered: len(r.Messages)}, nil
}

// RequireCreation is like View.RequireCreation.
func (p *Page) RequireCreation(ctx context.Context, id domain.MessageID) (*record.Creation, error) {
	if m := p.messages[id]; m != nil {
		return &m.Creation, nil
	}
	return p.View.RequireCreation(ctx, id)
}

// EachEvent is like View.EachEvent.
func (p *Page) EachEvent(ctx context.Context, b *record.Creation, visit func(record.Event) (more bool)) error {
	m := p.messages[b.ID]
	if m == nil {
		return p.View.EachEvent(ctx, b, visit)
	}
	for _, e := range m.events {
		if !visit(*e) {
			break
		}
	}
	return nil
}

// FillContent is like View.FillContent.
func (p *Page) FillContent(ctx context.Context, b *record.Creation, to *record.Message) (time.Time, error) {
	m := p.messages[b.ID]
	if m == nil {
		return p.View.FillContent(ctx, b, to)
	}
	own := m.origin
	if m.ID != m.Origin {
		own = m.ownEvent()
	}
	setContent(to, m.origin, own)
	return p.now, nil
}
