package client

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// Message returns a message and its current state.
func (c *Client) Message(ctx context.Context, id domain.MessageID) (api.StoredMessage, error) {
	return call[api.StoredMessage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "messages", id.String()}})
}

// History returns all events of a message in order. It reads as many pages as necessary.
func (c *Client) History(ctx context.Context, id domain.MessageID) ([]api.Event, error) {
	var events []api.Event
	query := url.Values{"lineage": {"false"}}
	for {
		page, err := call[api.History](ctx, c, request{
			method: http.MethodGet, path: []string{"v1", "messages", id.String(), "history"}, query: query,
		})
		if err != nil {
			return nil, err
		}
		events = append(events, page.Events...)
		if page.NextCursor == "" {
			return events, nil
		}
		query.Set("cursor", page.NextCursor)
	}
}

// Lineage returns the origin and the copies of a message. limit caps their number, but the path from the origin to the
// message is always complete; 0 means the server's default. With a cursor (NextCopies of an earlier response), it
// returns the message with further copies.
func (c *Client) Lineage(ctx context.Context, id domain.MessageID, cursor string, limit int) (api.Lineage, error) {
	query := url.Values{}
	setIfNotEmpty(query, "cursor", cursor)
	setIfNotZero(query, "limit", int64(limit))
	return call[api.Lineage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "messages", id.String(), "lineage"}, query: query})
}

// EventsFilter selects events of the log. An event has to match all fields.
type EventsFilter struct {
	From, To     domain.Position // range of log positions, both inclusive
	Since, Until time.Time       // Since inclusive, Until exclusive
	Channel      string
	Kinds        []domain.Kind
	MessageID    domain.MessageID
	Actor        string
	RoutingKey   *string // for message.published and other events with a routing key; nil means any key
	DedupID      string  // selects message.published events with this dedup id
	Kept         bool    // include the events that retention preserved when it trimmed the log
	AcrossGaps   bool    // read on where positions are missing from the log, instead of failing with events_gone
	Backwards    bool    // newest events first
	Follow       bool    // for StreamEvents and CopyEvents: continue with new events
	Cursor       string  // NextCursor of the previous page, in the same direction
	Limit        int     // for Events: 1 to 1000, 0 is the server's default; for StreamEvents and CopyEvents: any number, 0 is all

	// OnOmitted, if set, is told what StreamEvents or CopyEvents will leave out, such as a period that retention has dropped.
	// A page of Events has that in its field Omitted.
	OnOmitted func(api.Omission) `json:"-"`
}

func (f EventsFilter) values() url.Values {
	v := url.Values{}
	setIfNotZero(v, "from", int64(f.From))
	setIfNotZero(v, "to", int64(f.To))
	setTime(v, "since", f.Since)
	setTime(v, "until", f.Until)
	setIfNotEmpty(v, "channel", f.Channel)
	kinds := make([]string, len(f.Kinds))
	for i, k := range f.Kinds {
		kinds[i] = string(k)
	}
	setIfNotEmpty(v, "kind", strings.Join(kinds, ","))
	setIfNotZero(v, "messageId", int64(f.MessageID))
	setIfNotEmpty(v, "actor", f.Actor)
	setIfNotNil(v, "routingKey", f.RoutingKey)
	setIfNotEmpty(v, "dedupId", f.DedupID)
	if f.Kept {
		v.Set("kept", "true")
	}
	if f.AcrossGaps {
		v.Set("acrossGaps", "true")
	}
	if f.Backwards {
		v.Set("order", "desc")
	}
	if f.Follow {
		v.Set("follow", "true")
	}
	setIfNotEmpty(v, "cursor", f.Cursor)
	setIfNotZero(v, "limit", int64(f.Limit))
	return v
}

func setTime(v url.Values, name string, t time.Time) {
	if !t.IsZero() {
		v.Set(name, t.Format(time.RFC3339Nano))
	}
}

// Events returns a page of the log.
func (c *Client) Events(ctx context.Context, f EventsFilter) (api.EventPage, error) {
	return call[api.EventPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "events"}, query: f.values()})
}
