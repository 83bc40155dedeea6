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

	WithEffects bool // also select the messages that the selected ones caused, transitively
	// To is the last position that a plan searches. Default: the end of the archive.
	To eventstore.Position `json:"-"`
}

func (r *Selection) check() error {
	if err := json.Unmarshal(r.Headers, new(map[string]json.RawMessage)); len(r.Headers) > 0 && err != nil {
		return fmt.Errorf("read headers: %w", err)
	}
	return nil
}

// erasure converts r to an erasure.Selection, which is used to find matching data outside messages, such as in
// schedules.
func (r *Selection) erasure() erasure.Selection {
	selection := erasure.Selection{RoutingKey: r.RoutingKey, Headers: erasure.ParseHeaders(r.Headers)}
	if r.Channel != "" {
		selection.Channels = []string{r.Channel}
	}
	return selection
}

// Find returns the archived messages that match an erasure request, whether or not the log still has them. It returns
// the origin in place of a copy, and includes partial copies in forks, corrections and the messages that they correct.
// It skips messages that are already erased, and always includes those left by an interrupted EraseClosed.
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
	return plan.erased(), plan.Damaged
}

// PublishedAt returns the publish times for ascending message IDs. The times distinguish these messages from others
// that reused their IDs after an undetected restore.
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

// originsOf returns the origin IDs (IDs of the originally published messages) of the messages that an event publishes
// or copies into its channel.
func originsOf(e *wire.Event) []eventstore.MessageID {
	if e.Kind == string(eventstore.MessagePublished) {
		return e.Messages
	}
	return e.Origins
}

// chooses reports whether a channel and routing key match the selection. It does not check headers.
func (r *Selection) chooses(channel, key string) bool {
	return r.MessageIDs == nil && (r.Channel == "" || channel == r.Channel) && (r.RoutingKey == nil || key == *r.RoutingKey)
}
