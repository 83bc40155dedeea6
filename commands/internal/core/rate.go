package core

import (
	"time"
)

// Rate bounds how many messages pass per second. After a pause, the messages of one second may pass at
// once. A batch passes if a single message may. The next one then waits for the whole batch.
//
// It counts messages, not time, so a new rate applies at once to those that are still owed.
type Rate struct {
	perSecond float64
	credit    float64   // messages; negative after a batch that exceeded it
	at        time.Time // of credit
}

// Set adds the credit that has accrued until now, and continues at perSecond. It precedes the other methods.
func (r *Rate) Set(now time.Time, perSecond float64) {
	if r.Idle(now) {
		r.credit = perSecond
	} else {
		r.credit = min(r.creditAt(now), perSecond)
	}
	r.at, r.perSecond = now, perSecond
}

func (r *Rate) creditAt(now time.Time) float64 { return r.credit + now.Sub(r.at).Seconds()*r.perSecond }

// Idle reports whether the rate is equivalent to a new one.
func (r *Rate) Idle(now time.Time) bool { return r.creditAt(now) >= r.perSecond }

// Wait returns how long the next message has to wait.
func (r *Rate) Wait(now time.Time) time.Duration {
	if owed := -r.creditAt(now); owed > 0 {
		return time.Duration(min(owed/r.perSecond, 1e9) * float64(time.Second)) // a tiny rate must not overflow
	}
	return 0
}

// Room returns how many messages may pass, at least 1 if none are owed.
func (r *Rate) Room() int {
	if r.credit < 0 {
		return 0
	}
	return 1 + int(r.credit)
}

// Pass counts messages. A negative number refunds them.
func (r *Rate) Pass(messages int) { r.credit -= float64(messages) }

// Share returns this broker's share of a rate. All brokers that are alive have the same share.
func (e *Env) Share(perSecond float64) float64 {
	return perSecond / float64(e.Notifier.Brokers())
}
