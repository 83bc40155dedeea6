package core

import (
	"time"
)

// Rate is a token bucket that limits messages per second, with a burst of one second's worth. A whole batch is admitted
// if a single message would be, and the next batch waits until that debt is paid off.
//
// The debt is kept in messages, not time, so a new rate applies to it at once. x/time/rate refuses a batch that is
// larger than the burst.
type Rate struct {
	perSecond float64
	tokens    float64   // available tokens; negative after a batch that overdrew them
	updatedAt time.Time // when tokens was last updated
}

// Set refills the bucket up to now, and sets the rate to perSecond. Call it before the other methods.
func (r *Rate) Set(now time.Time, perSecond float64) {
	if r.Idle(now) {
		r.tokens = perSecond
	} else {
		r.tokens = min(r.tokensAt(now), perSecond)
	}
	r.updatedAt = now
	r.perSecond = perSecond
}

func (r *Rate) tokensAt(now time.Time) float64 {
	return r.tokens + now.Sub(r.updatedAt).Seconds()*r.perSecond
}

// Idle reports whether the bucket is full, and thus equivalent to a new one.
func (r *Rate) Idle(now time.Time) bool { return r.tokensAt(now) >= r.perSecond }

// Wait returns how long the next message has to wait.
func (r *Rate) Wait(now time.Time) time.Duration {
	if owed := -r.tokensAt(now); owed > 0 {
		return time.Duration(min(owed/r.perSecond, 1e9) * float64(time.Second)) // a tiny rate must not overflow
	}
	return 0
}

// Room returns how many messages may pass now: at least 1, unless the bucket is in debt.
func (r *Rate) Room() int {
	if r.tokens < 0 {
		return 0
	}
	return 1 + int(r.tokens)
}

// Pass consumes a token for each message. A negative number refunds tokens.
func (r *Rate) Pass(messages int) { r.tokens -= float64(messages) }

// Share returns this broker's share of a rate. All brokers that are alive have the same share.
func (e *Env) Share(perSecond float64) float64 {
	return perSecond / float64(e.Notifier.Brokers())
}
