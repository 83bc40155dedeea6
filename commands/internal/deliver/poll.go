package deliver

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// PollRequest asks for messages of a queue.
type PollRequest struct {
	Queue       string
	Consumer    string        // name of the consumer, for the log and for peeking; "" when not known
	Max         int           // how many messages at most, 1 to 1,000
	Wait        time.Duration // how long to wait for the first message, at most a minute
	Lease       time.Duration // how long the messages belong to the consumer; 0: the queue's lease
	RoutingKeys []string      // take only messages with one of these keys; nil: any key. An empty list is refused
	OnePerKey   bool          // from a FIFO queue, take at most one message of each key
}

// Delivery is a message that was delivered under a lease. It belongs to the consumer until
// LeaseUntil. The consumer settles it by its receipt.
type Delivery struct {
	Receipt         domain.Receipt
	MessageID       domain.MessageID
	OriginMessageID domain.MessageID
	Channel         string
	PublishedTo     string // the channel to which the message was published first; for a copy, this is another one
	RoutingKey      string
	Payload         []byte
	ContentType     string
	Headers         json.RawMessage
	Priority        int
	Attempt         int // 1 at the first delivery
	PublishedAt     time.Time
	LeaseUntil      time.Time
	CausedBy        []domain.MessageID // IDs of the messages that caused this one; a copy inherits them from the original
	// Redelivered says that a consumer may have seen the message. It is also true at the first attempt after a release or a
	// recovery, and if the message is older than the last restore or asynchronous failover of the database, which can lose the
	// record of a delivery.
	Redelivered bool
	// Interrupted says that the message has lost an attempt because its consumer stopped (NackRequest.Requeue).
	Interrupted bool
	// ProbeFailed says that the message is the probe of a circuit, and that the previous probe of its key has failed.
	ProbeFailed     bool
	sourceChannelID domain.ChannelID // ID of the channel PublishedTo, if it differs from this queue
}

// Poll implements commands.Broker.Poll.
func (dl *Deliverer) Poll(ctx context.Context, req PollRequest) ([]Delivery, error) {
	leave, err := dl.env.Enter()
	if err != nil {
		return nil, err
	}
	defer leave()
	if err := dl.checkPoll(&req); err != nil {
		return nil, err
	}
	return dl.poll(ctx, req)
}

// poll serves a validated request.
func (dl *Deliverer) poll(ctx context.Context, req PollRequest) ([]Delivery, error) {
	if req.Wait > 0 && eventstore.IsName(req.Queue) { // mark the queue as in use, even with no idle timeout: it may get one during the wait
		dl.usageTracker.Add(req.Queue, 1)
		defer dl.usageTracker.Add(req.Queue, -1)
	}
	began := time.Now()
	deadline := began.Add(req.Wait)
	deliveries, err := dl.pollOnce(ctx, req, deadline)
	if core.IsGone(err) { // the queue was deleted, and perhaps declared again
		dl.env.Channels.Forget(req.Queue)
		deliveries, err = dl.pollOnce(ctx, req, deadline)
	}
	traceDeliveries(ctx, dl.env.Traces, req.Queue, began, deliveries)
	return deliveries, err
}

func (dl *Deliverer) pollOnce(ctx context.Context, req PollRequest, deadline time.Time) ([]Delivery, error) {
	for {
		ch, err := dl.env.Channels.FindQueue(ctx, dl.env.Pool, req.Queue)
		if err == nil {
			err = dl.usageTracker.Touch(ctx, ch, req.Wait)
		}
		if err == nil {
			return dl.awaitDeliveries(ctx, ch, newWaiter(req, deadline))
		}
		if !isTemporary(err) || !time.Now().Add(retryInterval).Before(deadline) {
			return nil, err
		}
		if err := dl.env.Pause(ctx, retryInterval); err != nil {
			return nil, err
		}
	}
}

// isTemporary reports whether an error is transient, so that a poll can keep waiting.
func isTemporary(err error) bool {
	e, ok := errors.AsType[*domain.Error](err)
	return ok && e.Code.Temporary()
}

func (dl *Deliverer) checkPoll(req *PollRequest) error {
	var f check.Faults
	f.Label("consumer", req.Consumer)
	if req.Max < 1 || req.Max > check.MaxPoll {
		f.Invalid(-1, "max", "must be from 1 to %d", check.MaxPoll)
	}
	f.Between(-1, "wait", req.Wait, 0, check.MaxPollWait)
	if req.Lease != 0 {
		f.Between(-1, "lease", req.Lease, check.MinLease, check.MaxLease)
	}
	req.RoutingKeys = slices.Clone(req.RoutingKeys) // a claim may outlast the call
	if req.RoutingKeys != nil && len(req.RoutingKeys) == 0 {
		f.Invalid(-1, "routingKeys", "must not be empty: leave it out to take messages with any key")
	} else if len(req.RoutingKeys) > check.MaxPollKeys {
		f.Invalid(-1, "routingKeys", "has more than %d keys", check.MaxPollKeys)
	}
	for i, key := range req.RoutingKeys {
		f.Key(i, "routingKeys", key)
	}
	return f.Err()
}
