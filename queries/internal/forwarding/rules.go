// Package forwarding decides what it means that a queue has moved a dead letter to another channel: the message waits for a retry,
// its delay has ended, or it has failed. Traces, schedules, alerts, lists of messages, the doctor and returns all ask this package.
//
// rules.go has the decision. It recognizes a retry loop by its routes (routes.go), and a delay queue by its policy and statistics
// (delay_queues.go). An error queue is a queue in which failed messages wait (error_queues.go). Where these inferences may be wrong, they
// take the side that harms nothing: the message counts as being on its way.
package forwarding

import (
	"context"
	"slices"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// The meanings of a forward.
const (
	Failed   = "failed"   // it went to an error queue
	Retrying = "retrying" // it went into a retry loop, or into a delay queue in which it expires
	Delayed  = "delayed"  // a delay queue has passed it on
)

// Queue identifies a queue. ID is 0 if only its name is known, as in an archive.
type Queue struct {
	ID   domain.ChannelID
	Name string
}

// Forward describes one copy that a queue has made of a dead letter.
type Forward struct {
	From, To Queue
	Reason   string // why the message died in From
	Earlier  Queue  // the queue that had forwarded it to From, if any
	Key      string // the copy's routing key if the forward has replaced it; otherwise "", because an AMQP message may have several

	Expires  bool // the copy waits in To with a TTL
	PassedOn bool // the copy has expired in To, which has forwarded it
	// HasReached reports whether the log shows that the copy has gone on to a queue. Default: it has not.
	HasReached func(queue string) bool
}

func (f *Forward) hasExpired() bool { return f.Reason == "expired" }

// Rules has the current configuration and statistics that decide about some forwards. With the zero value, only the log decides.
type Rules struct {
	routes Routes
	roles  map[domain.ChannelID]queueRole
}

// ReadRules returns the rules for the given forwards.
func ReadRules(ctx context.Context, db stmt.Batcher, forwards []Forward) (rules Rules, err error) {
	var targets, mayDelay []domain.ChannelID
	for _, f := range forwards {
		targets = append(targets, f.To.ID)
		if f.hasExpired() {
			mayDelay = append(mayDelay, f.From.ID)
		}
		if f.Expires || f.PassedOn {
			mayDelay = append(mayDelay, f.To.ID)
		}
	}
	if rules.routes, err = ReadRoutes(ctx, db, distinct(targets)); err != nil || len(mayDelay) == 0 {
		return rules, err
	}
	rules.roles, err = readRoles(ctx, db, distinct(mayDelay))
	return rules, err
}

func distinct(ids []domain.ChannelID) []domain.ChannelID {
	slices.Sort(ids)
	return slices.Compact(ids)
}

// Judge returns Failed, Retrying or Delayed.
func (r Rules) Judge(f *Forward) string {
	target := r.roles[f.To.ID]
	switch {
	case f.hasExpired() && !r.roles[f.From.ID].IsWorkQueue:
		return Delayed
	case r.leadsTo(f, f.From):
		return Retrying
	case f.hasExpired() && f.Earlier.Name != "" && r.leadsTo(f, f.Earlier): // one ack makes the waiting queue of a loop a work queue
		return Retrying
	case !target.IsWorkQueue && (f.PassedOn || f.Expires && target.ForwardsExpired):
		return Retrying
	default:
		return Failed
	}
}

// leadsTo reports whether the copy has come to a queue without anybody's help, or may still do so.
func (r Rules) leadsTo(f *Forward, home Queue) bool {
	if f.To.Name == home.Name || f.HasReached != nil && f.HasReached(home.Name) {
		return true
	}
	return f.To.ID != 0 && home.ID != 0 && r.routes.MayReach(Waypoint{f.To.ID, f.Key}, home.ID, home.Name)
}
