package api

import (
	"time"

	"leat/eventstore/domain"
)

// StatisticsList has the statistics of channels.
type StatisticsList struct {
	From       time.Time       `json:"from" doc:"start of the statistics, rounded down to a minute"`
	To         time.Time       `json:"to" doc:"end of the statistics, rounded up to a minute; not included"`
	Step       Duration        `json:"step"`
	Position   domain.Position `json:"position" doc:"the statistics include at least all events up to this position"`
	Statistics []Statistics    `json:"statistics" nullable:"false" doc:"by channel and time; intervals without events are left out, unless total is true"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// Statistics has the numbers of one channel in one interval.
type Statistics struct {
	Channel       string    `json:"channel" doc:"\"\": all selected channels together"`
	From          time.Time `json:"from"`
	To            time.Time `json:"to"`
	Published     int64     `json:"published"`
	Copied        int64     `json:"copied" doc:"copies that links, redrives and dead letters brought to the channel"`
	Delivered     int64     `json:"delivered" doc:"deliveries of messages; a message counts each time that it is delivered"`
	Acked         int64     `json:"acked"`
	Retried       int64     `json:"retried" doc:"messages that a consumer nacked for a retry"`
	LeaseExpired  int64     `json:"leaseExpired"`
	Released      int64     `json:"released"`
	DeadLettered  int64     `json:"deadLettered"`
	Recovered     int64     `json:"recovered" doc:"dead letters that were recovered or redriven, and messages that have returned from this error queue"`
	Expired       int64     `json:"expired"`
	Purged        int64     `json:"purged" doc:"includes the messages that a queue had when it was deleted"`
	Discarded     int64     `json:"discarded"`
	Waiting       int64     `json:"waiting" doc:"messages that were in the queue at the end of the interval: ready, delayed or in flight"`
	Dead          int64     `json:"dead" doc:"dead letters of the queue at the end of the interval"`
	FirstDelivery Latencies `json:"firstDelivery" doc:"for messages whose first delivery was in the interval: time since the publish, or since the due time"`
	Ack           Latencies `json:"ack" doc:"for messages that were acked in the interval: time since the publish, or since the due time"`

	Corrected int64 `json:"corrected" required:"false" doc:"dead letters that a correction has replaced; the correction counts as published"`
	Redriven  int64 `json:"redriven" required:"false" doc:"those of recovered that have moved to another channel"`
	Failed    int64 `json:"failed" required:"false" doc:"failed attempts: retried, leaseExpired, and the nacks that made dead letters"`
}

// Latencies has percentiles, with an error of at most 1 %.
type Latencies struct {
	Count int64   `json:"count" doc:"number of messages; 0: there are no percentiles"`
	P50   Seconds `json:"p50Seconds"`
	P90   Seconds `json:"p90Seconds"`
	P99   Seconds `json:"p99Seconds"`
	Max   Seconds `json:"maxSeconds"`
}

// ConsumerList lists consumers: those that are connected, and then those that took or settled messages. In both parts, the most
// recent one is first.
type ConsumerList struct {
	Position  domain.Position    `json:"position" doc:"the list includes at least all events up to this position"`
	Consumers []ConsumerActivity `json:"consumers" nullable:"false"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// ConsumerActivity says how many messages a consumer took and settled in a channel.
type ConsumerActivity struct {
	Channel   string     `json:"channel"`
	Consumer  string     `json:"consumer" doc:"name of the consumer in the log; empty if it is not known"`
	FirstSeen time.Time  `json:"firstSeen"`
	LastSeen  time.Time  `json:"lastSeen"`
	Delivered int64      `json:"delivered" doc:"messages that the consumer got"`
	Acked     int64      `json:"acked"`
	Failed    int64      `json:"failed" doc:"messages that the consumer nacked, for a retry or as dead letters"`
	Released  int64      `json:"released"`
	InFlight  *int64     `json:"inFlight,omitempty" doc:"messages that the consumer has now; absent while the queue views are rebuilt"`
	HeldSince *time.Time `json:"heldSince,omitempty" doc:"when the consumer got the oldest of these messages"`

	Connections []domain.Connection `json:"connections,omitempty" doc:"through which the consumer gets messages now; a consumer that polls has none. For a queue, each broker tells the first hundred"`

	OldestMessageID domain.MessageID `json:"oldestMessageId,omitzero" doc:"the message that the consumer has had longest"`
}

// FailureList lists the routing keys that failed. The key with the most failures is first.
type FailureList struct {
	Position domain.Position `json:"position" doc:"the list includes at least all events up to this position"`
	Failures []Failure       `json:"failures" nullable:"false"`

	Omitted []Omission `json:"omitted,omitempty" nullable:"false" doc:"what the response leaves out, apart from further pages"`
}

// Failure counts the failures of one routing key for one reason.
type Failure struct {
	Channel     string           `json:"channel"`
	RoutingKey  string           `json:"routingKey"`
	Reason      string           `json:"reason" doc:"the error class that the consumer gave, or else its reason, or else the broker's reason"`
	Failures    int64            `json:"failures" doc:"number of attempts that failed"`
	Dead        int64            `json:"dead" doc:"number of messages that became dead letters"`
	FirstAt     time.Time        `json:"firstAt"`
	LastAt      time.Time        `json:"lastAt"`
	LastMessage domain.MessageID `json:"lastMessage" doc:"newest message that failed for this reason"`
}

// ProjectionList lists the projections.
type ProjectionList struct {
	Projections []Projection `json:"projections" nullable:"false" doc:"by name; a projection that is being rebuilt is listed twice"`
}

// Projection is one generation of a projection, a read model that follows the log asynchronously.
type Projection struct {
	Name         string             `json:"name"`
	Generation   int                `json:"generation" doc:"number of this build; each rebuild makes a new generation"`
	Version      int                `json:"version" doc:"version of the code that makes the projection"`
	State        string             `json:"state" enum:"live,building,retired" doc:"live: queries read this generation; building: it replaces the live one when it has caught up; retired: it is being removed"`
	Stopped      bool               `json:"stopped" doc:"true: an operator has stopped the projection"`
	Position     domain.Position    `json:"position" doc:"the projection includes all events up to this position"`
	LagPositions int64              `json:"lagPositions" doc:"number of positions that the projection is behind the settled position"`
	LagSeconds   Seconds            `json:"lagSeconds" doc:"age of the first event that the projection does not include"`
	MovedAt      time.Time          `json:"movedAt"`
	Failure      *ProjectionFailure `json:"failure,omitempty" doc:"the event that the projection could not apply; it waits there until an operator calls retry or skip"`
}

// ProjectionFailure says why a projection waits.
type ProjectionFailure struct {
	Position domain.Position `json:"position" doc:"position of the event"`
	At       time.Time       `json:"at"`
	Error    string          `json:"error"`
}

// ProjectionResult is the response to a request to stop, start, rebuild, retry or skip.
type ProjectionResult struct {
	Changed bool `json:"changed" doc:"false: the projection was in this state before, or there was nothing to do"`
}
