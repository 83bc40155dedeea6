package ws

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"leat/api"
	"leat/api/internal/wire"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Queues is the part of *commands.Broker that push consumers need.
type Queues interface {
	Consume(ctx context.Context, request commands.ConsumeRequest) (*commands.Consumer, error)
}

// Consume starts a push consumer on a WebSocket. The connection outlives the call, and done is called when it closes.
// If Consume returns an error, the caller must send it to the client, and done is not called. Cancelling the life
// context closes the connection, with the cancellation cause as the reason.
func (s *Server) Consume(
	life context.Context, w http.ResponseWriter, r *http.Request, request commands.ConsumeRequest, done func(Summary),
) error {
	return s.serve(life, w, r, &consumeHandler{queues: s.config.Queues, request: request}, done)
}

// consumeHandler sends messages to a consumer and settles them.
type consumeHandler struct {
	queues   Queues
	request  commands.ConsumeRequest
	consumer atomic.Pointer[consumer] // nil until the session sends the consuming frame
}

// consumer is a push consumer with its running settlements. Each type of frame has its own
// settler.
type consumer struct {
	*commands.Consumer
	acks, nacks, extends, releases *settler
	cancelSettlements              context.CancelFunc // cancels the settlements
	inProgress                     inProgressDeliveries
	usesFlowControl                atomic.Bool // the client has sent a FlowFrame, so it understands RevokedFrames
}

func newConsumer(ctx context.Context, opened *commands.Consumer) *consumer {
	ctx, cut := context.WithCancel(context.WithoutCancel(ctx))
	c := &consumer{Consumer: opened, cancelSettlements: cut}
	c.acks = &settler{context: ctx, run: runConcurrently}
	c.nacks = &settler{context: ctx, run: c.runNacks}
	c.extends = &settler{context: ctx, run: runConcurrently, distinct: true}
	c.releases = &settler{context: ctx, run: runConcurrently, distinct: true}
	return c
}

// close waits up to settleTimeout for running settlements. Messages that the client was processing are then nacked if it
// is gone, or stay leased if the broker ended the connection. All others are released.
func (c *consumer) close(s *session, cause error) {
	timeout := time.AfterFunc(settleTimeout, c.cancelSettlements)
	for _, line := range []*settler{c.acks, c.nacks, c.extends, c.releases} {
		line.closeAndWait()
	}
	c.abandonInProgress(c.nacks.context, s, cause)
	timeout.Stop()
	c.cancelSettlements()
	c.Close()
}

// settleTimeout is the timeout for pending settlements after a connection has ended. Then the remaining messages are
// released.
const settleTimeout = 5 * time.Second

func (h *consumeHandler) run(ctx context.Context, s *session) (err error) {
	opened, err := h.queues.Consume(ctx, h.request)
	if err != nil {
		return err
	}
	c := newConsumer(ctx, opened)
	defer func() { c.close(s, cmp.Or(context.Cause(ctx), err)) }()
	c.OnRevoke(func(r commands.Revocation) { c.sendRevoked(ctx, s, r) })
	c.OnSilence(func() { go c.pingAndAwaitPong(s) })
	c.OnQueuePause(func(reason string) { sendQueuePause(ctx, s, reason) })
	h.consumer.Store(c)
	first := h.consumingFrame(c, s.server.config.LogID)
	if err := s.send(ctx, first); err != nil {
		return err
	}
	for {
		deliveries, err := c.Next(ctx, s.server.config.Heartbeat)
		switch {
		case err != nil:
			err = h.sendIfTemporaryError(ctx, s, err)
		case api.Duration(c.Lease()) < first.Lease, c.usesFlowControl.Load() && c.LeaseOutdated():
			err = errLeaseShortened
		case len(deliveries) == 0:
			err = s.send(ctx, api.HeartbeatFrame{Type: api.FrameHeartbeat})
		default:
			err = c.sendDeliveries(ctx, s, deliveries)
		}
		if err != nil {
			return err
		}
	}
}

// holdsLeases reports whether the consumer has deliveries whose leases have not expired.
func (h *consumeHandler) holdsLeases() bool {
	c := h.consumer.Load()
	return c != nil && slices.ContainsFunc(c.Outstanding(), c.Holds)
}

// pingAndAwaitPong pings a silent consumer and marks it as alive on the pong, even if it has nothing else to send. It also
// returns when the connection closes.
func (c *consumer) pingAndAwaitPong(s *session) {
	_ = s.conn.Ping(context.Background()) // the reader notices a broken connection
	c.Heard()
}

// errLeaseShortened makes a client reconnect after the queue's lease was shortened, because clients take their extension
// interval from the first frame. A client that has sent no FlowFrame might not reconnect, so it keeps its old lease
// unless the processing timeout forbids that.
var errLeaseShortened = domain.NewError(domain.Busy, "The policy of the queue has shortened the lease; connect again.")

func (c *consumer) sendRevoked(ctx context.Context, s *session, r commands.Revocation) {
	if !c.usesFlowControl.Load() {
		return // this client learns of the revocation when it next extends its leases
	}
	frame := api.RevokedFrame{Type: api.FrameRevoked, Receipts: make([]string, len(r.Receipts))}
	for i, receipt := range r.Receipts {
		frame.Receipts[i] = receipt.String()
	}
	if err := s.send(ctx, frame); err != nil {
		s.end(err)
	}
}

// sendQueuePause asks the client to release the messages that no handler has begun. It uses a heartbeat, which a client that
// knows nothing of pauses ignores.
func sendQueuePause(ctx context.Context, s *session, reason string) {
	if err := s.send(ctx, api.HeartbeatFrame{Type: api.FrameHeartbeat, Paused: reason}); err != nil {
		s.end(err)
	}
}

func (h *consumeHandler) consumingFrame(c *consumer, log domain.LogID) api.ConsumingFrame {
	mode := spec.Standard
	if c.FIFO() {
		mode = spec.FIFO
	}
	return api.ConsumingFrame{
		Type: api.FrameConsuming, Log: log, Queue: h.request.Queue, Mode: mode, Prefetch: h.request.Prefetch,
		Lease: api.Duration(c.Lease()), Consumer: h.request.Consumer, Working: true, Flow: true, Snooze: true, Stacks: true, Causes: true,
	}
}

// sendIfTemporaryError sends a temporary error to the client, and returns any other error.
func (h *consumeHandler) sendIfTemporaryError(ctx context.Context, s *session, err error) error {
	p, _ := api.ProblemOf(err)
	if ctx.Err() != nil || api.CloseCodeOf(p.Code) != api.CloseNotReady {
		return err
	}
	return s.send(ctx, api.ErrorFrame{Type: api.FrameError, Problem: s.logAndBuildProblem(err)})
}

// sendDeliveries sends deliveries in frames of limited size.
func (c *consumer) sendDeliveries(ctx context.Context, s *session, deliveries []commands.Delivery) error {
	for len(deliveries) > 0 {
		n, size := 0, 0
		for n < len(deliveries) && (n == 0 || size+len(deliveries[n].Payload) <= maxFrameBytes) {
			size += len(deliveries[n].Payload) + deliveryOverhead
			n++
		}
		list := wire.Deliveries(deliveries[:n])
		s.server.poisonSuspects.flagDeliveries(list, c.MaxDeliveries())
		flagRetries(list, c.MaxDeliveries())
		buffer := wire.TakeBuffer()
		frame, err := api.Append(*buffer, &api.DeliveriesFrame{Type: api.FrameDeliveries, Deliveries: list})
		if err == nil {
			*buffer = frame
			err = s.sendMessages(ctx, frame, n)
		}
		wire.GiveBuffer(buffer)
		if err != nil {
			return err
		}
		deliveries = deliveries[n:]
		// On a slow link, deliveries may be taken back before they are written. They would only delay the next ones.
		for len(deliveries) > 0 && !c.Holds(deliveries[0].Receipt) {
			deliveries = deliveries[1:]
		}
	}
	return nil
}

// deliveryOverhead is the approximate size of a delivery without its payload.
const deliveryOverhead = 300

func (h *consumeHandler) receive(ctx context.Context, s *session, kind string, data []byte) error {
	c := h.consumer.Load()
	if c == nil {
		return domain.NewError(domain.InvalidRequest, "The frame came before the consumer began.")
	}
	c.Heard()
	switch kind {
	case api.FrameHeartbeat:
		return decode(data, &struct {
			Type string `json:"type"`
		}{})
	case api.FrameAck:
		var f api.SettleFrame
		if err := decode(data, &f); err != nil {
			return err
		}
		if f.Delay != 0 {
			return invalidFieldError("delay", "goes with a release only")
		}
		c.inProgress.finish(f.Receipts)
		return c.acks.add(ctx, s, settlement{frameID: f.ID, receipts: f.Receipts, do: func(ctx context.Context) (api.SettleResult, error) {
			result, err := c.Ack(ctx, f.Receipts)
			return wire.Settled(result), err
		}})
	case api.FrameRelease:
		var f api.SettleFrame
		if err := decode(data, &f); err != nil {
			return err
		}
		c.inProgress.finish(f.Receipts)
		return c.releases.add(ctx, s, settlement{frameID: f.ID, receipts: f.Receipts, do: func(ctx context.Context) (api.SettleResult, error) {
			result, err := c.Snooze(ctx, f.Receipts, time.Duration(f.Delay))
			return wire.Settled(result), err
		}})
	case api.FrameNack:
		return c.nack(ctx, s, data)
	case api.FrameExtend:
		return c.extend(ctx, s, data)
	case api.FrameWorking:
		return c.working(data)
	case api.FrameFlow:
		var f api.FlowFrame
		if err := decode(data, &f); err != nil {
			return err
		}
		c.usesFlowControl.Store(true)
		c.Pause(f.Paused)
		return nil
	default:
		return unknownFrameTypeError(kind, api.FrameAck, api.FrameNack, api.FrameExtend, api.FrameRelease, api.FrameWorking, api.FrameFlow, api.FrameHeartbeat)
	}
}

func (c *consumer) nack(ctx context.Context, s *session, data []byte) error {
	var f api.NackFrame
	if err := decode(data, &f); err != nil {
		return err
	}
	request := commands.NackRequest{
		SettleRequest: commands.SettleRequest{Receipts: f.Receipts},
		Action:        f.Action,
		Delay:         (*time.Duration)(f.Delay),
		Reason:        f.Reason,
		ErrorClass:    f.ErrorClass,
		Stack:         f.Stack,
	}
	c.inProgress.finish(f.Receipts)
	return c.nacks.add(ctx, s, settlement{frameID: f.ID, receipts: f.Receipts, nack: &request})
}

func (c *consumer) extend(ctx context.Context, s *session, data []byte) error {
	f := api.ExtendFrame{Lease: wire.NoLease}
	if err := decode(data, &f); err != nil {
		return err
	}
	return c.extends.add(ctx, s, settlement{frameID: f.ID, receipts: f.Receipts, do: func(ctx context.Context) (api.SettleResult, error) {
		lease, err := wire.Lease(f.Lease)
		if err != nil {
			return api.SettleResult{}, err
		}
		result, until, err := c.ExtendPrefetched(ctx, f.Receipts, lease, c.inProgress.handlingTimeFunc())
		return wire.Extended(result, until), err
	}})
}
