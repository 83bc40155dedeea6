package api

import (
	"time"

	"leat/eventstore/domain"
)

// Schedule publishes a message whenever it is due, exactly once.
type Schedule struct {
	Schedule   string `json:"schedule"`
	Cron       string `json:"cron"`
	Zone       string `json:"zone"`
	Channel    string `json:"channel"`
	RoutingKey string `json:"routingKey"`
	Content
	Priority   int              `json:"priority"`
	TTL        Duration         `json:"ttl"`
	Next       []time.Time      `json:"next" nullable:"false" doc:"the next times at which it is due, in its time zone; during a pause, those that would follow a resume"`
	DueAt      *time.Time       `json:"dueAt,omitempty" doc:"when the last message was due"`
	MessageID  domain.MessageID `json:"messageId,omitempty" doc:"the last message"`
	Failure    string           `json:"failure,omitempty" doc:"why the message that is due could not be published; the broker tries again"`
	FailedAt   *time.Time       `json:"failedAt,omitempty"`
	Actor      string           `json:"actor" doc:"actor of the messages: the user that declared the schedule, and its name"`
	DeclaredAt time.Time        `json:"declaredAt"`

	LastRun *ScheduleRun `json:"lastRun,omitempty" doc:"absent if the schedule has not run, or the user may not read its channel; a list has it only with lastRun=true"`

	Overlap      string           `json:"overlap,omitempty" enum:"allow,skip" doc:"skip: it publishes nothing while its last regular run is unfinished"`
	Paused       string           `json:"paused,omitempty" doc:"why the schedule is paused"`
	SkippedSince *time.Time       `json:"skippedSince,omitempty" doc:"each run since this time was skipped; absent once a regular run has published again"`
	SkippedFor   domain.MessageID `json:"skippedFor,omitempty" doc:"the message that was unfinished when these runs were due"`

	HeldMessageID domain.MessageID `json:"heldMessageId,omitempty" doc:"an unfinished run that the circuit of its key holds: skippedFor, or else the last run; present only where lastRun is"`
}

// SchedulePatch pauses or resumes a schedule.
type SchedulePatch struct {
	Paused *string `json:"paused,omitempty" maxLength:"255" doc:"reason for pausing the schedule; \"\" resumes it at its next regular time"`
}

// ScheduleRun says what has become of the message that a schedule published. If links have copied the message, the copy
// with the worst outcome decides, among those that the user may read.
type ScheduleRun struct {
	At        time.Time        `json:"at" doc:"when the message was published"`
	Actor     string           `json:"actor,omitempty"`
	Manual    bool             `json:"manual" doc:"true: the actor ran the schedule by hand"`
	Outcome   string           `json:"outcome" enum:"unroutable,dead,expired,discarded,removed,retrying,unknown,waiting,running,acked,streamed,routed" doc:"removed: cancelled, purged or deleted with its channel; routed: passed on to channels that the user may not read; unknown: the history cannot be read, for example after retention"`
	MessageID domain.MessageID `json:"messageId" doc:"the message or copy that has this outcome"`
	Channel   string           `json:"channel" doc:"the channel of that message"`
	EndedAt   *time.Time       `json:"endedAt,omitempty" doc:"when it left its queue, or became a dead letter"`
	Error     string           `json:"error,omitempty" doc:"its last failure, unless it was acked afterwards"`

	Forwarded *Forwarded `json:"forwarded,omitempty" doc:"dead: present if its queue has moved it to an error queue; retrying: present if it is in a retry loop"`
}

// ScheduleList lists schedules by name.
type ScheduleList struct {
	Schedules []Schedule `json:"schedules" nullable:"false"`
}
