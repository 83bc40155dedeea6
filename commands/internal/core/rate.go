package core

import "time"

// Rate bounds how many messages pass per second. After a pause, the messages of one second may pass at
// once. A batch passes if a single message may. The next one then waits for the whole batch.
type Rate struct {
	Free time.Time // when the next message may pass
}

// Wait returns how long the next message has to wait.
func (r *Rate) Wait(now time.Time) time.Duration { return max(0, r.Free.Sub(now)) }

// Room returns how many messages may pass now, at least 1 if wait is 0.
func (r *Rate) Room(now time.Time, perSecond float64) int {
	if r.Wait(now) > 0 {
		return 0
	}
	return 1 + int(min(now.Sub(r.Free).Seconds(), 1)*perSecond)
}

// Pass counts messages.
func (r *Rate) Pass(now time.Time, perSecond float64, messages int) {
	if earliest := now.Add(-time.Second); r.Free.Before(earliest) {
		r.Free = earliest
	}
	r.Free = r.Free.Add(time.Duration(float64(messages) / perSecond * float64(time.Second)))
}

// Share returns this broker's share of a rate. All brokers that are alive have the same share.
func (e *Env) Share(perSecond float64) float64 {
	return perSecond / float64(e.Notifier.Brokers())
}
