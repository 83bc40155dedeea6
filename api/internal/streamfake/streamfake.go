// Package streamfake has a stream in memory, for tests of the API and of its Go client. A test can end
// its subscriptions for any reason, and let its commits fail.
package streamfake

import (
	"context"
	"sync"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// Stream is an api.Streams with one stream.
type Stream struct {
	api.Streams // nil; embedded only to name the interface that Subscribe implements

	mu            sync.Mutex
	name          string
	epoch         domain.Position
	messages      []*domain.StreamMessage
	offsetByPoint map[string]domain.Offset // next offset of each point
	holderByPoint map[string]*Subscription
	subs          map[*Subscription]struct{}
	changed       chan struct{}
	commitErr     error // error of all commits; nil if they succeed
}

// New makes a stream.
func New(name string, epoch domain.Position) *Stream {
	return &Stream{
		name: name, epoch: epoch, offsetByPoint: map[string]domain.Offset{}, holderByPoint: map[string]*Subscription{},
		subs: map[*Subscription]struct{}{}, changed: make(chan struct{}),
	}
}

// Publish appends messages.
func (s *Stream) Publish(payloads ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, payload := range payloads {
		n := len(s.messages)
		s.messages = append(s.messages, &domain.StreamMessage{
			Offset: domain.Offset(n), MessageID: domain.MessageID(n + 1), OriginMessageID: domain.MessageID(n + 1),
			Payload: []byte(payload), ContentType: api.ContentJSON, PublishedAt: time.Now(),
		})
	}
	s.wake()
}

// End ends all subscriptions with this error.
func (s *Stream) End(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for sub := range s.subs {
		sub.endErr = reason
	}
	s.wake()
}

// Assign gives all subscribers new partitions.
func (s *Stream) Assign(leases ...domain.Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for sub := range s.subs {
		sub.assignmentChanged = true
		sub.leases = leases
	}
	s.wake()
}

// FailCommits lets all commits fail with this error. With nil, they succeed again.
func (s *Stream) FailCommits(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.commitErr = err
}

// Subscribers returns the number of subscribers.
func (s *Stream) Subscribers() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.subs)
}

// Committed returns the next offset of a point.
func (s *Stream) Committed(point string) domain.Offset {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.offsetByPoint[point]
}

func (s *Stream) wake() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// Subscribe begins a subscription.
func (s *Stream) Subscribe(_ context.Context, r domain.SubscribeRequest) (api.Subscription, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	end := domain.Offset(len(s.messages))
	here := &domain.StreamPosition{Epoch: s.epoch, Offset: end}
	switch {
	case r.Stream != s.name:
		return nil, domain.NewError(domain.ChannelNotFound, "There is no channel %q.", r.Stream)
	case r.Start.Epoch != 0 && r.Start.Epoch != s.epoch:
		return nil, &domain.Error{Code: domain.EpochChanged, Message: "The stream is another one.", Index: -1, Resume: here}
	case r.Start.Kind == domain.StartOffset && r.Start.Offset > end:
		return nil, &domain.Error{Code: domain.OffsetAhead, Message: "The offset is ahead.", Index: -1, Resume: here}
	}
	sub := &Subscription{stream: s, request: r}
	switch r.Start.Kind {
	case domain.StartLatest, domain.StartTime:
		sub.nextOffset = end
	case domain.StartOffset:
		sub.nextOffset = r.Start.Offset
	}
	at := domain.Subscribed{Stream: s.name, End: end, Point: r.Point, Member: r.Member}
	if r.Point != "" {
		if next, ok := s.offsetByPoint[r.Point]; ok {
			sub.nextOffset = next
			at.Resumed = true
		}
		s.offsetByPoint[r.Point] = sub.nextOffset
		if old := s.holderByPoint[r.Point]; old != nil {
			old.endErr = domain.NewError(domain.PointTaken, "Another consumer reads with point %q now.", r.Point)
			s.wake()
		}
		s.holderByPoint[r.Point] = sub
		at.AutoCommit = sub.enableAutoCommit
		at.AcceptErased = func() {} // nothing is erased here
		if at.Member == "" {
			at.Member = "somebody"
		}
	}
	at.Next = domain.StreamPosition{Epoch: s.epoch, Offset: sub.nextOffset}
	sub.firstUnacked = sub.nextOffset
	sub.subscribed = at
	s.subs[sub] = struct{}{}
	return sub, nil
}

// Subscription is an api.Subscription.
type Subscription struct {
	stream            *Stream
	request           domain.SubscribeRequest
	subscribed        domain.Subscribed
	nextOffset        domain.Offset
	firstUnacked      domain.Offset // first offset that is not acknowledged
	endErr            error
	autoCommits       bool
	assignmentChanged bool
	leases            []domain.Lease
}

// Subscribed says where the subscription began.
func (u *Subscription) Subscribed() domain.Subscribed { return u.subscribed }

// Next returns at most 1000 messages.
func (u *Subscription) Next(ctx context.Context, idle time.Duration) (domain.StreamBatch, error) {
	timer := time.NewTimer(idle)
	defer timer.Stop()
	for {
		batch, ready, changed := u.takeBatch()
		if u.endReason() != nil {
			return domain.StreamBatch{}, u.endReason()
		}
		if ready {
			return batch, nil
		}
		select {
		case <-changed:
		case <-timer.C:
			return batch, nil
		case <-ctx.Done():
			return domain.StreamBatch{}, ctx.Err()
		}
	}
}

func (u *Subscription) endReason() error {
	u.stream.mu.Lock()
	defer u.stream.mu.Unlock()
	return u.endErr
}

func (u *Subscription) takeBatch() (batch domain.StreamBatch, ready bool, changed chan struct{}) {
	u.stream.mu.Lock()
	defer u.stream.mu.Unlock()
	end := domain.Offset(len(u.stream.messages))
	upto := min(end, u.nextOffset+1000)
	if u.request.Window > 0 {
		upto = min(upto, u.firstUnacked+domain.Offset(u.request.Window))
	}
	for ; u.nextOffset < upto; u.nextOffset++ {
		batch.Messages = append(batch.Messages, u.stream.messages[u.nextOffset])
	}
	batch.Assigned = u.assignmentChanged
	batch.Held = u.leases
	u.assignmentChanged = false
	batch.Next = domain.StreamPosition{Epoch: u.stream.epoch, Offset: u.nextOffset}
	batch.End = end
	return batch, len(batch.Messages) > 0 || batch.Assigned, u.stream.changed
}

func (u *Subscription) enableAutoCommit() {
	u.stream.mu.Lock()
	defer u.stream.mu.Unlock()
	u.autoCommits = true
}

// Ack frees space in the flow-control window. With auto-commit, it also moves the point.
func (u *Subscription) Ack(_ domain.Lease, offset domain.Offset) error {
	u.stream.mu.Lock()
	defer u.stream.mu.Unlock()
	if offset >= u.nextOffset {
		return &domain.Error{
			Code: domain.OffsetAhead, Message: "Offset was not delivered.", Index: -1,
			Resume: &domain.StreamPosition{Epoch: u.stream.epoch, Offset: u.nextOffset},
		}
	}
	u.firstUnacked = max(u.firstUnacked, offset+1)
	if u.autoCommits && u.endErr == nil && u.stream.commitErr == nil {
		u.stream.offsetByPoint[u.request.Point] = u.firstUnacked
	}
	u.stream.wake()
	return nil
}

// Commit moves the point.
func (u *Subscription) Commit(_ context.Context, by domain.Lease, last domain.StreamPosition) error {
	u.stream.mu.Lock()
	failing := u.stream.commitErr
	point := u.stream.offsetByPoint[u.request.Point]
	resume := &domain.StreamPosition{Epoch: u.stream.epoch, Offset: point}
	u.stream.mu.Unlock()
	switch {
	case failing != nil:
		return failing
	case u.request.Point == "":
		return domain.NewError(domain.PointNotFound, "The subscription has no point.")
	case u.endReason() != nil:
		return u.endReason()
	case last.Epoch != u.stream.epoch:
		return &domain.Error{Code: domain.EpochChanged, Message: "That was another stream.", Index: -1, Resume: resume}
	case last.Offset < point-1:
		return &domain.Error{Code: domain.CommitBehind, Message: "The point is further on.", Index: -1, Resume: resume}
	}
	if err := u.Ack(by, last.Offset); err != nil {
		return err
	}
	u.stream.mu.Lock()
	defer u.stream.mu.Unlock()
	u.stream.offsetByPoint[u.request.Point] = last.Offset + 1
	return nil
}

// Close gives up the point.
func (u *Subscription) Close() {
	u.stream.mu.Lock()
	defer u.stream.mu.Unlock()
	delete(u.stream.subs, u)
	if u.stream.holderByPoint[u.request.Point] == u {
		delete(u.stream.holderByPoint, u.request.Point)
	}
}

// PublishKeys appends a message with each routing key.
func (s *Stream) PublishKeys(keys ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		n := len(s.messages)
		s.messages = append(s.messages, &domain.StreamMessage{
			Offset: domain.Offset(n), MessageID: domain.MessageID(n + 1), OriginMessageID: domain.MessageID(n + 1),
			RoutingKey: key, Payload: []byte(`{}`), ContentType: api.ContentJSON, PublishedAt: time.Now(),
		})
	}
	s.wake()
}

// MovePoint sets a point, as a reset does.
func (s *Stream) MovePoint(point string, next domain.Offset) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.offsetByPoint[point] = next
}
