package archive

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
)

// Selection selects messages as an erasure does: by their ids, or by all other fields that are set.
type Selection struct {
	MessageIDs []eventstore.MessageID
	Channel    string
	RoutingKey *string
	Headers    json.RawMessage

	WithEffects bool // and the messages that those have caused, directly or not
}

func (r *Selection) check() error {
	if err := json.Unmarshal(r.Headers, new(map[string]json.RawMessage)); len(r.Headers) > 0 && err != nil {
		return fmt.Errorf("read headers: %w", err)
	}
	return nil
}

// erasure returns what the selection matches outside of messages.
func (r *Selection) erasure() erasure.Selection {
	selection := erasure.Selection{RoutingKey: r.RoutingKey, Headers: erasure.ParseHeaders(r.Headers)}
	if r.Channel != "" {
		selection.Channels = []string{r.Channel}
	}
	return selection
}

// Find returns the messages of the archive that a request would erase in the log. The log may
// have lost them. For a copy, it returns the origin, and for a message that forks have cut, also their parts.
// Corrections and what they correct are found together. Messages that are erased already do not count. Those that an
// interrupted EraseClosed has left do, whatever the selection.
func Find(dir string, r Selection) ([]eventstore.MessageID, error) {
	ctx := context.Background()
	store, err := storage.At(ctx, dir)
	if err != nil {
		return nil, err
	}
	w := newSession(nil, store)
	defer w.close()
	if err := w.reader.Pin(ctx); err != nil {
		return nil, err
	}
	plan, err := w.reader.planErasure(ctx, r, false)
	if err != nil {
		return nil, err
	}
	return plan.erased(), nil
}

// PublishedAt returns the times of some messages, which are in ascending order. They tell the messages from others that
// have got their ids after an undetected restore.
func PublishedAt(dir string, ids []eventstore.MessageID) (map[eventstore.MessageID]time.Time, error) {
	times := map[eventstore.MessageID]time.Time{}
	if len(ids) == 0 {
		return times, nil
	}
	err := Read(dir, 0, 0, func(e *wire.Event, _ []byte) (bool, error) {
		id := eventstore.MessageID(e.Position)
		if _, wanted := slices.BinarySearch(ids, id); wanted {
			times[id] = e.At
		}
		return id < ids[len(ids)-1], nil
	})
	return times, err
}

// originsOf returns the published messages that an event brings into its channel.
func originsOf(e *wire.Event) []eventstore.MessageID {
	if e.Kind == string(eventstore.MessagePublished) {
		return e.Messages
	}
	return e.Origins
}

// chooses reports whether a message is selected by its channel and routing key. It may lack the headers.
func (r *Selection) chooses(channel, key string) bool {
	return r.MessageIDs == nil && (r.Channel == "" || channel == r.Channel) && (r.RoutingKey == nil || key == *r.RoutingKey)
}
