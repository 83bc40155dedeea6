package ws

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"sync/atomic"

	"leat/api"
	"leat/api/internal/wire"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
)

// Subscribe starts a subscription on a WebSocket. The connection outlives the call, and done is called when it closes.
// If Subscribe returns an error, the caller must send it to the client, and done is not called. Cancelling the life
// context closes the connection, with the cancellation cause as the reason.
func (s *Server) Subscribe(
	life context.Context, w http.ResponseWriter, r *http.Request, request domain.SubscribeRequest, done func(Summary),
) error {
	return s.serve(life, w, r, &subscribeHandler{streams: s.config.Streams, request: request}, done)
}

type subscribeHandler struct {
	streams         api.Streams
	request         domain.SubscribeRequest
	active          atomic.Pointer[activeSubscription] // nil until the session sends the subscribed frame
	committer       offsetCommitter
	activeHandovers atomic.Int32 // number of partition handovers in progress
}

// activeSubscription is a started subscription, with the epoch that its offsets belong to.
type activeSubscription struct {
	api.Subscription
	epoch domain.Position
}

func (h *subscribeHandler) run(ctx context.Context, s *session) error {
	subscription, err := h.streams.Subscribe(readbudget.WithClient(ctx, &s.client), h.request)
	if err != nil {
		return err
	}
	defer subscription.Close()
	at := subscription.Subscribed()
	h.active.Store(&activeSubscription{subscription, at.Next.Epoch})
	frame := api.SubscribedFrameOf(at)
	frame.Log = s.server.config.LogID
	if err := s.send(ctx, frame); err != nil {
		return err
	}
	for {
		batch, err := subscription.Next(ctx, s.server.config.Heartbeat)
		if err != nil {
			return err
		}
		if err := sendBatch(ctx, s, &batch); err != nil {
			return err
		}
	}
}

// sendBatch sends a batch of the subscription.
func sendBatch(ctx context.Context, s *session, batch *domain.StreamBatch) error {
	if batch.Assigned {
		if err := s.send(ctx, api.AssignedFrameOf(batch.Held)); err != nil {
			return err
		}
	}
	if len(batch.Erased) > 0 {
		return sendErased(ctx, s, batch.Erased)
	}
	if len(batch.Messages) == 0 && !batch.Assigned {
		return s.send(ctx, api.HeartbeatFrame{Type: api.FrameHeartbeat, Next: &batch.Next.Offset, End: &batch.End, Paused: batch.Paused, WindowFull: batch.WindowFull, Trying: batch.Try})
	}
	leases := batch.Leases
	for rest := batch.Messages; len(rest) > 0; {
		n := messagesPerFrame(rest)
		next := batch.Next.Offset
		if n < len(rest) {
			next = rest[n-1].Offset + 1
		}
		if err := sendFrame(ctx, s, rest[:n], leases, next); err != nil {
			return err
		}
		rest = rest[n:]
		leases = leases[min(n, len(leases)):]
	}
	return nil
}

func sendErased(ctx context.Context, s *session, erased []*domain.StreamMessage) error {
	for len(erased) > 0 {
		frame := struct {
			Type     string            `json:"type"`
			Messages []json.RawMessage `json:"messages"`
		}{Type: api.FrameErased}
		for _, m := range erased[:messagesPerFrame(erased)] {
			frame.Messages = append(frame.Messages, m.Encoded(api.EncodeStreamMessage))
		}
		if err := s.send(ctx, frame); err != nil {
			return err
		}
		erased = erased[len(frame.Messages):]
	}
	return nil
}

// maxFrameBytes limits the size of a frame with several messages, so that a slow client can process them incrementally. A
// single message may be larger.
const maxFrameBytes = 256 << 10

// messagesPerFrame returns how many messages fit into one frame.
func messagesPerFrame(messages []*domain.StreamMessage) int {
	size := 0
	for i, m := range messages {
		size += len(m.Encoded(api.EncodeStreamMessage))
		if size > maxFrameBytes && i > 0 {
			return i
		}
	}
	return len(messages)
}

func sendFrame(ctx context.Context, s *session, messages []*domain.StreamMessage, leases []domain.Lease, next domain.Offset) error {
	buffer := wire.TakeBuffer()
	defer wire.GiveBuffer(buffer)
	*buffer = api.AppendMessagesFrame(*buffer, messages, leases, next)
	return s.sendMessages(ctx, *buffer, len(messages))
}

func (h *subscribeHandler) receive(ctx context.Context, s *session, kind string, frame []byte) error {
	switch kind {
	case api.FrameHeartbeat:
		return decode(frame, &struct {
			Type string `json:"type"`
		}{})
	case api.FrameAck:
		var ack struct {
			Type   string         `json:"type"`
			Lease  domain.Lease   `json:"lease"`
			Offset *domain.Offset `json:"offset"`
		}
		if err := decode(frame, &ack); err != nil {
			return err
		}
		offset, err := requireOffset(ack.Offset)
		if err != nil {
			return err
		}
		return h.ack(ctx, s, ack.Lease, offset)
	case api.FrameCommit:
		var commit struct {
			Type   string           `json:"type"`
			Lease  domain.Lease     `json:"lease"`
			Offset *domain.Offset   `json:"offset"`
			Epoch  *domain.Position `json:"epoch"`
		}
		if err := decode(frame, &commit); err != nil {
			return err
		}
		offset, err := requireOffset(commit.Offset)
		if err != nil {
			return err
		}
		return h.commit(ctx, s, commit.Lease, offset, commit.Epoch)
	case api.FrameAutoCommit:
		return h.startAutoCommit(frame)
	case api.FrameAcceptErased:
		return h.acceptErased(frame)
	case api.FrameAcceptTry:
		return h.acceptTry(frame)
	case api.FrameHandover:
		return h.handOver(ctx, s, frame)
	default:
		return unknownFrameTypeError(kind, api.FrameAck, api.FrameCommit, api.FrameAutoCommit, api.FrameAcceptErased, api.FrameAcceptTry, api.FrameHandover, api.FrameHeartbeat)
	}
}

var errNotSubscribedYet = domain.NewError(domain.InvalidRequest, "The frame came before the subscription began.")

func (h *subscribeHandler) startAutoCommit(frame []byte) error {
	if err := decode(frame, &api.AutoCommitFrame{}); err != nil {
		return err
	}
	subscription := h.active.Load()
	if subscription == nil {
		return errNotSubscribedYet
	}
	begin := subscription.Subscribed().AutoCommit
	if begin == nil {
		return domain.NewError(domain.InvalidRequest, "The subscription has no replication point to commit to.")
	}
	begin()
	return nil
}

func (h *subscribeHandler) acceptErased(frame []byte) error {
	if err := decode(frame, &api.AcceptErasedFrame{}); err != nil {
		return err
	}
	subscription := h.active.Load()
	if subscription == nil {
		return errNotSubscribedYet
	}
	accept := subscription.Subscribed().AcceptErased
	if accept == nil {
		return domain.NewError(domain.InvalidRequest, "Only the reader of a replication point is told of erasures.")
	}
	accept()
	return nil
}

func (h *subscribeHandler) acceptTry(frame []byte) error {
	var f api.AcceptTryFrame
	if err := decode(frame, &f); err != nil {
		return err
	}
	subscription := h.active.Load()
	if subscription == nil {
		return errNotSubscribedYet
	}
	accept := subscription.Subscribed().AcceptTry
	if accept == nil {
		return domain.NewError(domain.InvalidRequest, "Only the reader of a replication point can try its message again.")
	}
	accept(f.Had)
	return nil
}

func (h *subscribeHandler) ack(ctx context.Context, s *session, by domain.Lease, offset domain.Offset) error {
	subscription := h.active.Load()
	if subscription == nil {
		return errNotSubscribedYet
	}
	if err := subscription.Ack(by, offset); err != nil {
		return sendOffsetRejection(ctx, s, by, offset, err)
	}
	return nil
}

func (h *subscribeHandler) commit(ctx context.Context, s *session, by domain.Lease, offset domain.Offset, epoch *domain.Position) error {
	subscription := h.active.Load()
	if subscription == nil {
		return errNotSubscribedYet
	}
	last := domain.StreamPosition{Epoch: subscription.epoch, Offset: offset}
	if epoch != nil {
		last.Epoch = *epoch
	}
	if last.Epoch <= 0 {
		return invalidFieldError("epoch", "must be greater than 0")
	}
	return h.committer.add(ctx, s, subscription, by, last)
}

// requireOffset checks the offset in a frame.
func requireOffset(given *domain.Offset) (domain.Offset, error) {
	switch {
	case given == nil:
		return 0, invalidFieldError("offset", "is missing")
	case *given < 0:
		return 0, invalidFieldError("offset", "must not be negative")
	}
	return *given, nil
}

// sendOffsetRejection tells the client that an ack or commit was rejected, and keeps the connection open. Any other kind of error
// closes it.
func sendOffsetRejection(ctx context.Context, s *session, by domain.Lease, offset domain.Offset, err error) error {
	if _, ok := errors.AsType[*domain.Error](eventstore.FromPg(err)); !ok {
		return err
	}
	return s.send(ctx, api.ErrorFrame{Type: api.FrameError, Problem: s.logAndBuildProblem(err), Lease: by, Offset: &offset})
}

// maxHandovers limits the concurrent handovers of a connection. It allows several per partition.
const maxHandovers = 1000

// handOver passes a revoked partition to the next member. It does not block, because the goroutine that reads frames
// must also read pongs.
func (h *subscribeHandler) handOver(ctx context.Context, s *session, frame []byte) error {
	var f api.HandoverFrame
	if err := decode(frame, &f); err != nil {
		return err
	}
	subscription := h.active.Load()
	if subscription == nil {
		return errNotSubscribedYet
	}
	handOver := subscription.Subscribed().HandOver
	switch {
	case handOver == nil:
		return nil // this subscription does not use handovers
	case f.Lease == domain.Lease{}:
		return invalidFieldError("lease", "is missing")
	case f.Offset != nil && *f.Offset < 0:
		return invalidFieldError("offset", "must not be negative")
	case h.activeHandovers.Add(1) > maxHandovers:
		return domain.NewError(domain.Busy, "%d handovers wait for the database.", maxHandovers)
	}
	s.goroutines.Go(func() {
		defer h.activeHandovers.Add(-1)
		if err := recoverPanic(func() error { return handOver(ctx, f.Lease, f.Offset) }); err != nil {
			s.server.config.Logger.Debug("commit at a handover: the next member gets the messages again", "path", s.path, "error", err)
		}
	})
	return nil
}
