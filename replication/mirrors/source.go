package mirrors

import (
	"context"
	"errors"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Subscription reads a stream, as replication.Subscription does.
type Subscription interface {
	Next(ctx context.Context, idle time.Duration) (domain.StreamBatch, error)
	Close()
}

// Log reads the durable part of the log.
type Log interface {
	// Next waits up to idle for events. It returns them with the position before which it has read everything.
	Next(ctx context.Context, idle time.Duration) (events []Event, next domain.Position, err error)
}

// Event is an event of the log, encoded for a target.
type Event struct {
	Position domain.Position
	At       time.Time
	Kind     domain.Kind
	Channel  string
	JSON     []byte
}

// source reads what a mirror copies.
type source interface {
	// next waits up to saveInterval for messages, and returns the source position after them.
	next(ctx context.Context) (messages []message, after int64, err error)
	close()
}

func (w *worker) openSource(ctx context.Context, s mirrorState) (source, error) {
	if w.Stream == "" {
		log, err := w.Follow(ctx, domain.Position(w.progress.nextToCopy))
		return logSource{log, s.epoch, s.lastRestorePosition}, err
	}
	request := domain.SubscribeRequest{
		Stream: w.Stream, Actor: "mirror:" + w.Name,
		Start: domain.Start{Kind: domain.StartOffset, Epoch: s.epoch, Offset: domain.Offset(w.progress.nextToCopy)},
	}
	subscription, err := w.Subscribe(ctx, request)
	if e, ok := errors.AsType[*domain.Error](err); ok && e.Code == domain.OffsetAhead && e.Resume != nil {
		w.Logger.Error("the target of a mirror has messages that the stream has lost", "mirror", w.Name, "error", err)
		request.Start.Offset = e.Resume.Offset
		w.progress.nextToCopy = int64(e.Resume.Offset)
		subscription, err = w.Subscribe(ctx, request)
	}
	return streamSource{subscription, w.Stream}, err
}

type streamSource struct {
	Subscription
	stream string
}

func (s streamSource) close() { s.Close() }

func (s streamSource) next(ctx context.Context) ([]message, int64, error) {
	batch, err := s.Next(ctx, saveInterval)
	if e, ok := errors.AsType[*domain.Error](err); ok && e.Code == domain.StreamIsClosed && supervise.Sleep(ctx, saveInterval) {
		return nil, int64(e.Resume.Offset), nil // the target already has the whole stream
	}
	if err != nil {
		return nil, 0, err
	}
	messages := make([]message, len(batch.Messages))
	for i, m := range batch.Messages {
		messages[i] = message{
			position: domain.StreamPosition{Epoch: batch.Next.Epoch, Offset: m.Offset},
			key:      m.RoutingKey, payload: m.Payload, time: m.PublishedAt, publisherHeaders: m.Headers,
			mirrorHeaders: []header{
				{"Content-Type", m.ContentType},
				{"Leat-Stream", s.stream},
				{"Leat-Message-Id", m.MessageID.String()},
				{"Leat-Origin-Message-Id", m.OriginMessageID.String()},
			},
		}
		if len(m.CausedBy) > 0 {
			messages[i].mirrorHeaders = append(messages[i].mirrorHeaders, header{"Leat-Caused-By", string(domain.AppendCauses(nil, m.CausedBy))})
		}
	}
	return messages, int64(batch.Next.Offset), nil
}

type logSource struct {
	Log
	restoreEpoch        domain.Position
	lastRestorePosition domain.Position // position of the last log.restored event
}

func (logSource) close() {}

func (s logSource) next(ctx context.Context) ([]message, int64, error) {
	events, after, err := s.Next(ctx, saveInterval)
	messages := make([]message, len(events))
	for i, e := range events {
		if e.Kind == eventstore.LogRestored && e.Position > s.lastRestorePosition {
			return nil, 0, errors.New("the database was restored: the mirror continues with the new epoch")
		}
		messages[i] = message{
			position: domain.StreamPosition{Epoch: s.restoreEpoch, Offset: domain.Offset(e.Position)},
			key:      e.Channel, payload: e.JSON, time: e.At,
			mirrorHeaders: []header{{"Content-Type", "application/json"}, {"Leat-Kind", string(e.Kind)}},
		}
	}
	return messages, int64(after), err
}
