package publish

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/batch"
	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/eventstore/supervise"
)

// PublishRequest is a batch of messages for one channel.
type PublishRequest struct {
	Channel  string
	Actor    string // name of the publisher, for the log; "" when not known
	Messages []Message
	// Partial stores the valid messages, and reports the others one by one. Without it, one
	// refused message refuses the whole request.
	Partial bool
	// MaxPayload is the greatest size of a payload in bytes. 0 is 1 MiB.
	MaxPayload int
	// ExpectedVersions has versions that routing keys of a versioned stream must have before the request.
	// A request without Messages only checks them.
	ExpectedVersions map[string]int64
	// AMQP applies RabbitMQ's rules: priorities go up to 255, headers may fill a frame, and a channel ignores a priority or
	// TTL that it cannot have. With Partial, a full queue refuses only its own copy: the outcome has both Err and RoutedTo.
	AMQP bool
	// Impatient uses a very short lock wait, so that one locked key does not delay the response for the other messages.
	Impatient bool
	// AllowCause gets the channel of each message that is named in CausedBy, or "" if there is no such message.
	// It is not asked about a message that has left the log.
	// Its error refuses the whole request; with AMQP, it only omits that cause. nil allows all causes.
	AllowCause func(channel string) error
	// CauseLog is the log that the causes belong to, unless a message has the header leat-log. Default: this log.
	CauseLog domain.LogID
}

// Published is the outcome of one message.
type Published struct {
	MessageID       domain.MessageID // for a duplicate, the ID of the original message
	OriginMessageID domain.MessageID
	// Offset is the message's place in a stream. A duplicate has the offset of the first
	// message. It is nil in other channels, and if the first message has left the log.
	Offset         *domain.Offset
	Duplicate      bool          // the dedupId was used before
	OtherContent   bool          // the duplicate's content differs, which only its own cause may do, after the dedup window
	DeadLettered   bool          // the message went to the dead letters at once, because the circuit of its key is not closed
	RoutedTo       []string      // channels that got a copy through links
	DeadLetteredIn []string      // channels in RoutedTo where the copy went to the dead letters at once
	Err            *domain.Error // why the message was not stored; only in a partial request
	Version        int64         // the message's version in a versioned stream; otherwise 0
	PublishedAt    time.Time     // set for the new messages of a request whose first message has an ExpectedBasis
	Unroutable     bool          // set for a message with CalledAt that no link of its exchange has taken
}

// PublishResult has the outcomes in the order of the request.
type PublishResult struct {
	Messages []Published
	Position domain.Position // upper bound on the positions of the request's events
}

// Publish implements commands.Broker.Publish.
func (pub *Publisher) Publish(ctx context.Context, req PublishRequest) (PublishResult, error) {
	leave, err := pub.env.Enter()
	if err != nil {
		return PublishResult{}, err
	}
	defer leave()
	checking := priority.With(ctx, priority.PublishCheck)
	p, err := pub.preparePublish(checking, pub.env.Pool, req)
	if err != nil {
		return PublishResult{}, stmt.NotExecuted(err)
	}
	if len(p.messages) == 0 {
		return p.checkVersionsOnly(checking, pub.env.Pool, false)
	}
	ctx, end := p.startSpan(ctx, pub.env.Traces)
	refund := pub.rateLimitRefunder(p, req.Actor)
	wait := pub.maxLockWait
	if req.Impatient {
		wait = min(wait, shortLockWait)
	}
	result, err := pub.publish(ctx, p, wait)
	refund(err)
	end(err)
	pub.env.Metrics.Received.Add(float64(p.storedCount))
	pub.logOtherContent(p, result.Messages)
	return result, err
}

// logOtherContent warns of duplicates whose content differs from that of their originals, because the publisher gets no error.
func (pub *Publisher) logOtherContent(p *submission, outcomes []Published) {
	var originals []domain.MessageID
	for i := range outcomes {
		if outcomes[i].OtherContent {
			originals = append(originals, outcomes[i].MessageID)
		}
	}
	if originals != nil {
		pub.env.Logger.Warn("a duplicate with other content was not stored, because its cause has used the dedupId before",
			"channel", p.channel.Name, "actor", p.actor, "original", originals[0], "messages", len(originals))
	}
}

// PublishTx implements commands.Broker.PublishTx.
func (pub *Publisher) PublishTx(ctx context.Context, tx pgx.Tx, req PublishRequest) (PublishResult, error) {
	p, err := pub.preparePublish(ctx, tx, req)
	if err != nil {
		return PublishResult{}, err
	}
	if len(p.messages) == 0 {
		return p.checkVersionsOnly(ctx, tx, true)
	}
	defer pub.rateLimitRefunder(p, req.Actor)(nil)
	if len(p.pendingIndexes) > 0 {
		job := &publishJob{submission: p}
		if err := stmt.Run(ctx, tx, publishStatement([]*publishJob{job}, lockWaitMode{waitForever: true})); err != nil {
			return PublishResult{}, publishError(err)
		}
		p.recordFinalResults(job.messageResults)
	}
	result, err := p.result()
	pub.logOtherContent(p, result.Messages)
	return result, err
}

// preparePublish checks a request and looks up its channel.
func (pub *Publisher) preparePublish(ctx context.Context, db stmt.Querier, req PublishRequest) (*submission, error) {
	return pub.prepareUpTo(ctx, db, req, check.MaxMessages)
}

// prepareUpTo is preparePublish with another limit on the number of messages.
func (pub *Publisher) prepareUpTo(ctx context.Context, db stmt.Querier, req PublishRequest, maxMessages int) (*submission, error) {
	if err := pub.checkBatch(req, maxMessages); err != nil {
		return nil, err
	}
	ch, err := pub.env.Channels.Find(ctx, db, req.Channel)
	if err != nil {
		return nil, err
	}
	if req.AMQP {
		req.Messages = withoutRejectedOptions(req.Messages, ch)
	}
	now, err := ClockFor(ctx, db, req.Messages)
	if err != nil {
		return nil, err
	}
	var (
		f check.Faults
		p = newSubmission(ch, req)
	)
	for i := range req.Messages {
		before := len(f.List)
		req.Messages[i].check(&f, i, ch, now, req.limits())
		if req.Partial {
			if len(f.List) > before {
				p.refuse(i, f.List[before])
			}
			f.List = f.List[:before]
		} else if f.Full() {
			break
		}
	}
	p.expectedVersions = checkExpectedVersions(&f, ch, req)
	if err := f.Err(); err != nil {
		return nil, err
	}
	p.initPending(now)
	p.moveForeignCauses(pub.env.LogID, req.CauseLog)
	if req.AllowCause != nil {
		if err := pub.authorizeCauses(ctx, db, p, req.AllowCause); err != nil {
			return nil, err
		}
	}
	return p, pub.checkRate(ch, req.Actor, len(p.pendingIndexes))
}

// ClockSQL reads the database's time.
const ClockSQL = `-- commands.clock
select clock_timestamp()`

// ClockFor returns the time of the database, because all times are compared with its clock.
// It asks the database only if a message has a deliverAt or expiresAt.
func ClockFor(ctx context.Context, db stmt.Querier, messages []Message) (now time.Time, err error) {
	if slices.ContainsFunc(messages, func(m Message) bool { return !m.DeliverAt.IsZero() || !m.ExpiresAt.IsZero() }) {
		err = stmt.QueryRow(ctx, db, ClockSQL, nil, &now)
	}
	return now, err
}

// checkBatch checks the request as a whole.
func (pub *Publisher) checkBatch(req PublishRequest, maxMessages int) error {
	switch n := len(req.Messages); {
	case n == 0 && len(req.ExpectedVersions) == 0:
		return domain.NewError(domain.BatchEmpty, "The request holds no messages.")
	case n > maxMessages:
		return domain.NewError(domain.BatchTooLarge,
			"The request holds %d messages; at most %d fit into one. Send several requests.", n, maxMessages)
	}
	bytes, expansion := 0, 0
	for i := range req.Messages {
		m := &req.Messages[i]
		bytes += len(m.Payload) + len(m.Headers) + len(m.RoutingKey)
		expansion += check.Expansion(m.Headers)
	}
	if bytes > check.MaxRequestBytes {
		return domain.NewError(domain.BatchTooLarge,
			"The messages of the request have %d bytes; at most %d fit into one request. Send several.", bytes, check.MaxRequestBytes)
	}
	if expansion > check.MaxRequestBytes {
		return domain.NewError(domain.BatchTooLarge,
			"Written out in full, the numbers in the headers add more than %d bytes to the request. Send several.", check.MaxRequestBytes)
	}
	var f check.Faults
	f.Label("actor", req.Actor)
	return f.Err()
}

// Delays between two tries while another transaction holds a key, a stream or a dedupId.
var blockedBackoff = supervise.Backoff{Min: 5 * time.Millisecond, Max: 100 * time.Millisecond}

// shortLockWait is a lock wait that covers other publishers' commits, but not a long-running transaction.
const shortLockWait = 100 * time.Millisecond

// publish sends the pending messages until each of them has an outcome.
func (pub *Publisher) publish(ctx context.Context, p *submission, wait time.Duration) (PublishResult, error) {
	var (
		deadline  = time.Now().Add(wait)
		delay     = blockedBackoff.Min
		refreshed = false
		held      = false
		retry     = false
	)
	for len(p.pendingIndexes) > 0 {
		routes, err := pub.route(ctx, p)
		if err != nil {
			return p.fail(stmt.NotExecuted(err))
		}
		job := &publishJob{submission: p, routes: routes}
		switch err := pub.coalescerFor(job, held, retry).Submit(ctx, job); {
		case errors.Is(err, &domain.Error{Code: domain.Busy}):
			held = true
		case err != nil:
			return p.fail(publishError(err))
		default:
			if job.routesStale {
				pub.invalidateRoutes(job)
			}
			p.recordResults(job.messageResults)
		}
		if p.channelGone {
			if refreshed {
				break
			}
			refreshed = true
			if err := pub.reloadChannel(ctx, p); err != nil {
				return p.fail(stmt.NotExecuted(err))
			}
			held = false
			continue
		}
		if len(p.pendingIndexes) == 0 {
			break
		}
		if time.Now().After(deadline) {
			p.refusePendingAsBusy()
			break
		}
		if err := pub.env.Pause(ctx, delay); err != nil {
			return p.fail(err)
		}
		delay = blockedBackoff.Next(delay)
		retry = true
	}
	return p.result()
}

// coalescerFor picks the coalescer for a publish, by the kind of its channel. held means that a lock blocked an
// earlier attempt, and retry that one has left messages pending.
func (pub *Publisher) coalescerFor(p *publishJob, held, retry bool) *batch.Coalescer[*publishJob] {
	switch {
	case held: // a separate batch, so that other publishes do not wait for the lock
		return pub.blockedCoalescer
	case retry && p.channel.Limited: // an open transaction may hold the queue, so do not make its neighbours wait again
		return pub.busyCoalescer
	case isSerial(p.channel):
		return pub.shardedCoalescers[int(p.channel.ID)%len(pub.shardedCoalescers)]
	case p.channel.FIFO || p.channel.Linked && (p.table == nil || p.table.Ordered):
		return pub.fifoCoalescer
	default:
		return pub.standardCoalescer
	}
}

// isSerial reports whether publishes to a channel take its append lock. They have coalescers of their own, so this holds for all
// channels of a batch or for none.
func isSerial(ch core.Channel) bool { return ch.Stream || ch.Limited }

// reloadChannel looks up the channel by name again, because its cached ID no longer exists.
func (pub *Publisher) reloadChannel(ctx context.Context, p *submission) error {
	pub.env.Channels.Forget(p.channel.Name)
	ch, err := pub.env.Channels.Find(ctx, pub.env.Pool, p.channel.Name)
	if err != nil {
		return err
	}
	p.switchChannel(ch)
	return nil
}

// wakeConsumers wakes the consumers of the channels where jobs have stored messages that can be delivered now.
func (pub *Publisher) wakeConsumers(jobs ...*publishJob) {
	ready := map[domain.ChannelID]struct{}{}
	for _, job := range jobs {
		if job.needsEarlySweep {
			pub.env.Alarm.Set()
		}
		for _, a := range job.messageResults {
			if a.status != stored || !job.hasUndelayed {
				continue
			}
			if !job.channel.Exchange {
				ready[job.channel.ID] = struct{}{}
			}
			for _, to := range a.routedTo {
				ready[to.channelID] = struct{}{}
			}
		}
	}
	if len(ready) > 0 {
		pub.env.Notifier.Committed(slices.Collect(maps.Keys(ready))...)
	}
}
