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
	Next       []time.Time      `json:"next" nullable:"false" doc:"the next times at which it is due, in its time zone"`
	DueAt      *time.Time       `json:"dueAt,omitempty" doc:"when the last message was due"`
	MessageID  domain.MessageID `json:"messageId,omitempty" doc:"the last message"`
	Failure    string           `json:"failure,omitempty" doc:"why the message that is due could not be published; the broker tries again"`
	FailedAt   *time.Time       `json:"failedAt,omitempty"`
	Actor      string           `json:"actor" doc:"actor of the messages: the user that declared the schedule, and its name"`
	DeclaredAt time.Time        `json:"declaredAt"`
}

// ScheduleList lists schedules by name.
type ScheduleList struct {
	Schedules []Schedule `json:"schedules" nullable:"false"`
}
