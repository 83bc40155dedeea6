package alerts

import (
	"cmp"
	"context"
	"slices"
	"time"

	"leat/queries"
)

const (
	historyMinutes = 60 // how many of a queue's minutes with events are read
	// stragglerShare is the share of a batch that may keep failing after the rest has succeeded, without counting as an outage.
	stragglerShare = 0.1
	throttledShare = 0.8 // a queue that delivers this share of its deliveryRate is held back by it
)

// Progress says whether the work of a queue gets done. Its durations are lower bounds, because the statistics count by the minute.
type Progress struct {
	Failed, Acked, Expired, Overflowed, Discarded int64 // within the time Recent
	Forwarded                                     int64 // messages that have failed in that time, and moved to an error queue

	Outage          time.Duration // how long all attempts have failed
	PartlyFailing   time.Duration // without an outage: how long a few messages, or most attempts, have failed
	FailingMessages int64         // the messages behind either of the two
	Looping         bool          // they keep coming back as copies, and each is counted once
	Error           string        // their commonest error; only Read sets it, and only once an alert fires
	Unsuccessful    int64         // the messages that are being retried while no attempt succeeds, however briefly

	Expiring    time.Duration // how long messages have kept expiring without an ack
	Overflowing time.Duration // how long the queue has been at its limit without a delivery
	Throttled   bool          // the deliveryRate is why messages wait
}

func (p Progress) isFailing() bool { return max(p.Outage, p.PartlyFailing) > noProgressThreshold }

// Dropped returns how many messages have recently left the queue unprocessed, or 0 if at least as many were acked. A consumer that acks
// some messages is taken to discard the others on purpose.
func (p Progress) Dropped() int64 {
	dropped := p.Expired + p.Overflowed
	if p.Acked == 0 {
		dropped += p.Discarded
	}
	if dropped <= p.Acked || p.Expiring > noProgressThreshold { // the latter has an alert of its own
		return 0
	}
	return dropped
}

// ReadProgress returns the progress of queues by name. It leaves out those that show no sign of trouble.
func ReadProgress(ctx context.Context, q *queries.Queries, queues []queries.Backlog) (map[string]Progress, error) {
	var suspects []string
	for _, b := range queues {
		if retried(&b) > 0 || b.DeliveryRate > 0 && b.Ready > 0 {
			suspects = append(suspects, b.Queue)
		}
	}
	minutes, err := q.RecentMinutes(ctx, Recent, historyMinutes, suspects)
	if err != nil {
		return nil, err
	}
	histories := map[string]history{}
	for _, m := range minutes {
		histories[m.Queue] = append(histories[m.Queue], m)
	}
	progress := map[string]Progress{}
	var failing []queries.Backlog
	for _, b := range queues {
		if h := histories[b.Queue]; h != nil || retried(&b) > 0 {
			progress[b.Queue] = h.progress(&b, sample{})
		}
		if p := progress[b.Queue]; p.FailingMessages+p.Unsuccessful > 0 {
			failing = append(failing, b)
		}
	}
	samples, err := readSamples(ctx, q, failing)
	if err != nil {
		return nil, err
	}
	for _, b := range failing {
		progress[b.Queue] = histories[b.Queue].progress(&b, samples[b.Queue])
	}
	return progress, addForwarded(ctx, q, queues, progress)
}

// retried returns how many messages of a queue have failed, and are delayed, due or in flight again.
func retried(b *queries.Backlog) int64 { return b.FailedWaiting + b.FailedInFlight }

// addForwarded counts the failures that leave no dead letter behind.
func addForwarded(ctx context.Context, q *queries.Queries, queues []queries.Backlog, progress map[string]Progress) error {
	var names []string
	for _, b := range queues {
		if b.ForwardsDead && progress[b.Queue].Failed > 0 {
			names = append(names, b.Queue)
		}
	}
	if len(names) == 0 {
		return nil
	}
	forwarded, err := q.ForwardedFailures(ctx, Recent, names)
	for queue, n := range forwarded {
		p := progress[queue]
		p.Forwarded = n
		progress[queue] = p
	}
	return err
}

// sample is what a queue's newest events say, and its statistics cannot. It is read only for the queues that have failing messages.
type sample struct {
	queries.Delays
	deaths []queries.Death
}

// awaitsRetries reports whether a queue has failed messages, and these have not merely been postponed since.
func (s sample) awaitsRetries(b *queries.Backlog) bool {
	return retried(b) > 0 && (!s.Postponed || s.BackoffEnded != nil)
}

func readSamples(ctx context.Context, q *queries.Queries, queues []queries.Backlog) (map[string]sample, error) {
	if len(queues) == 0 {
		return nil, nil
	}
	var names []string
	for _, b := range queues {
		names = append(names, b.Queue)
	}
	delays, err := q.RecentDelays(ctx, names)
	if err != nil {
		return nil, err
	}
	deaths, err := q.RecentDeaths(ctx, names)
	if err != nil {
		return nil, err
	}
	samples := map[string]sample{}
	for _, d := range delays {
		samples[d.Queue] = sample{Delays: d}
	}
	for _, d := range deaths {
		s := samples[d.Queue]
		s.deaths = append(s.deaths, d)
		samples[d.Queue] = s
	}
	return samples, nil
}

func (s sample) deathsSinceAck() []queries.Death {
	return slices.DeleteFunc(slices.Clone(s.deaths), func(d queries.Death) bool { return d.BeforeAck })
}

// history has the last minutes in which a queue had events, the newest first.
type history []queries.QueueMinute

func (h history) progress(b *queries.Backlog, s sample) Progress {
	p := Progress{Expiring: h.expiring(), Overflowing: h.overflowing(b), Throttled: h.throttled(b)}
	for _, m := range h {
		if m.Age < Recent {
			p.Failed += m.Failed
			p.Acked += m.Acked
			p.Expired += m.Expired
			p.Overflowed += m.Overflowed
			p.Discarded += m.Discarded
		}
	}
	if b.Paused { // an operator has stopped the attempts, and LeatMessagesWait reminds them
		return p
	}
	all := h.failuresSinceAck()
	all.countLoopsOnce(s.deathsSinceAck())
	most := h.failuresAmongAcks()
	most.countLoopsOnce(s.deaths)
	p.Unsuccessful = all.unsuccessful(b, s, p.Acked)
	p.Looping = all.looping
	switch messages := all.messages(b); {
	case !all.failedAgain && messages <= all.acked: // most messages have succeeded, and the others await their retry
	case messages > 1 && (all.arrived > 1 || float64(messages) > stragglerShare*float64(all.acked)):
		p.Outage = all.duration(b, s)
		p.FailingMessages = messages
	case messages > 0:
		p.PartlyFailing = all.duration(b, s)
		p.FailingMessages = messages
	}
	if messages := most.messages(b); p.Outage <= noProgressThreshold && messages > most.acked && most.length() > p.PartlyFailing {
		p.PartlyFailing = most.length()
		p.Looping = most.looping
		p.FailingMessages = messages
	}
	return p
}

// period reaches from the end of one minute to the end of a later one. Both are given as the time that has passed since.
type period struct {
	first, last time.Duration
	found       bool
}

// extendTo makes the period begin with an earlier minute.
func (p *period) extendTo(m *queries.QueueMinute) {
	p.first = max(0, m.Age-time.Minute)
	if !p.found {
		p.last = p.first
		p.found = true
	}
}

func (p *period) length() time.Duration { return p.first - p.last }

// farFrom reports whether a minute lies long before the period, or long ago if there is no period yet.
func (p *period) farFrom(m *queries.QueueMinute) bool { return m.Age-p.first >= Recent }

// failures describes a period in which attempts have failed.
type failures struct {
	period
	arrived     int64 // new messages
	died        int64 // less the recovered ones, so that the probes of a circuit do not count one message many times
	acked       int64 // the successes to compare the failures with
	attempts    int64 // the failed ones
	failedAgain bool  // an attempt has failed in a minute without an ack

	ackAge  time.Duration // since the end of the last minute with an ack; 0 if there is none
	looping bool          // countLoopsOnce has corrected arrived and died
}

// countLoopsOnce corrects the counts for a retry loop, in which a message arrives and dies as a new copy in each round. If none has
// died twice in the sample, there is no loop, or it holds more messages than the sample.
func (f *failures) countLoopsOnce(deaths []queries.Death) {
	f.looping = slices.ContainsFunc(deaths, func(d queries.Death) bool { return d.Copies > 1 })
	if !f.looping {
		return
	}
	var published int64
	for _, d := range deaths {
		if f.ackAge == 0 || d.Age < f.ackAge {
			published++
		}
	}
	f.arrived = min(f.arrived, published)
	f.died = min(f.died, int64(len(deaths)))
}

// messages returns how many messages are failing, or have died of these failures.
func (f *failures) messages(b *queries.Backlog) int64 {
	if !f.found {
		return 0
	}
	return retried(b) + max(0, f.died)
}

// unsuccessful returns how many messages are being retried while no attempt succeeds. recentAcks are those within the time Recent.
// It is 0 where most messages have just succeeded, and the others await their first retry, and where nothing has failed since the last ack.
func (f *failures) unsuccessful(b *queries.Backlog, s sample, recentAcks int64) int64 {
	messages := f.messages(b)
	failing := f.failedAgain || messages > f.acked || f.attempts > messages
	succeededLast := f.acked > 0 && !f.found
	switch {
	case f.looping && failing && f.last < Recent:
		return messages
	case s.awaitsRetries(b) && (failing || recentAcks == 0 && !succeededLast):
		return retried(b)
	default:
		return 0
	}
}

// duration goes beyond the last failure only until the end of its backoff. A message that is ready, snoozed or in flight may well
// succeed at its next attempt. But until one has, the failures count, however long ago they were.
func (f *failures) duration(b *queries.Backlog, s sample) time.Duration {
	switch {
	case b.Retrying > 0 && !s.Postponed:
		return f.first
	case s.awaitsRetries(b) && s.BackoffEnded != nil:
		return f.first - min(f.last, *s.BackoffEnded)
	case s.awaitsRetries(b) || f.last < Recent:
		return f.length()
	default:
		return 0
	}
}

// failuresSinceAck returns the failures since the last ack, with the acks of the minutes that led up to it. Failures from before the
// queue was empty for a while belong to another incident.
func (h history) failuresSinceAck() (f failures) {
	for i, m := range h {
		if m.Waiting == 0 && f.farFrom(&m) {
			break
		}
		f.attempts += m.FailedAfterAck
		if m.Acked > 0 {
			if m.FailedAfterAck > 0 {
				f.extendTo(&m)
			}
			f.ackAge = max(0, m.Age-time.Minute)
			f.acked = h[i:].ackedWithin(m.Age + noProgressThreshold)
			break
		}
		f.arrived += m.Arrived
		f.died += m.Died - min(m.Recovered, f.died+m.Died)
		if m.Failed > 0 {
			f.extendTo(&m)
			f.failedAgain = true
		}
	}
	return f
}

func (h history) ackedWithin(age time.Duration) (acked int64) {
	for _, m := range h {
		if m.Age < age {
			acked += m.Acked
		}
	}
	return acked
}

// failuresAmongAcks returns the recent period in which attempts have succeeded now and then, but more have failed in each minute.
func (h history) failuresAmongAcks() (f failures) {
	for _, m := range h {
		succeeded := m.Acked > 0 && m.Acked >= m.Failed
		if m.Age >= Recent || succeeded && m.Age >= time.Minute { // the current minute may have only just begun
			break
		}
		f.acked += m.Acked
		f.died += m.Died - m.Recovered
		if m.Acked > 0 && !succeeded {
			f.extendTo(&m)
		}
	}
	return f
}

// expiring returns how long messages have kept expiring since the last ack. That lasts until the next expiry is overdue, so that a
// nightly job which always expires is still reported in the morning.
func (h history) expiring() time.Duration {
	var p period
	var interval time.Duration // between the last two minutes with expiries
	for _, m := range h {
		if m.Acked > 0 {
			break
		}
		if m.Expired > 0 {
			p.extendTo(&m)
			interval = cmp.Or(interval, p.length())
		}
	}
	if p.last >= Recent+min(interval, 24*time.Hour) {
		return 0
	}
	return p.length()
}

// overflowing returns how long ago the queue first dropped a message at its limit, since it last delivered one or was empty.
func (h history) overflowing(b *queries.Backlog) time.Duration {
	var p period
	for _, m := range h {
		if m.Delivered > 0 || m.Waiting == 0 {
			return p.first
		}
		if m.Overflowed > 0 {
			p.extendTo(&m)
		}
	}
	if len(h) == historyMinutes && h[len(h)-1].Overflowed > 0 && b.Idle != nil { // it began before the minutes that were read
		return max(p.first, *b.Idle)
	}
	return p.first
}

// throttled reports whether the queue delivers about as fast as its deliveryRate allows, or has more messages than that rate can
// deliver in time. Either way, more consumers would not help.
func (h history) throttled(b *queries.Backlog) bool {
	if b.DeliveryRate == 0 || b.Ready == 0 || b.Paused || b.Idle == nil {
		return false
	}
	if b.Idle.Seconds() > unattendedThreshold.Seconds()+1/b.DeliveryRate { // the consumers are gone, or hang
		return false
	}
	for _, m := range h {
		if m.Age < 2*time.Minute && float64(m.Delivered) >= throttledShare*b.DeliveryRate*60 {
			return true
		}
	}
	return float64(b.Ready)/b.DeliveryRate > longWaitThreshold.Seconds()
}
