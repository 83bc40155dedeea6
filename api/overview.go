package api

import (
	"time"

	"leat/eventstore/domain"
)

// Overview says whether anything is stuck.
type Overview struct {
	Alerts   []Alert     `json:"alerts" nullable:"false" doc:"the rules of docs/monitoring/alerts.yml whose condition holds now, unless the channel expects that"`
	Queues   int         `json:"queues" doc:"number of queues"`
	Ready    int64       `json:"ready" doc:"ready messages of all queues"`
	Delayed  int64       `json:"delayed"`
	Retrying int64       `json:"retrying" doc:"those of the delayed messages that have failed before, and wait for their next attempt"`
	InFlight int64       `json:"inFlight"`
	Dead     int64       `json:"dead"`
	Backlogs []Backlog   `json:"backlogs" nullable:"false" doc:"up to 10 queues that hold messages, or whose messages have recently failed or expired: the longest wait first, then the most dead letters"`
	Lags     []ReaderLag `json:"lags" nullable:"false" doc:"up to 10 replication points and mirrors that are behind, the oldest unread message first"`
	At       time.Time   `json:"at" doc:"time by the database's clock"`

	AlertBacklogs []Backlog   `json:"alertBacklogs,omitempty" nullable:"false" doc:"the queues that the findings name"`
	AlertLags     []ReaderLag `json:"alertLags,omitempty" nullable:"false" doc:"the replication points that the findings name"`

	DeadLetterBacklogs []Backlog `json:"deadLetterBacklogs,omitempty" nullable:"false" doc:"up to 10 queues with dead letters of any age, the most first"`

	Expected []Alert  `json:"expected,omitempty" nullable:"false" doc:"findings that raise no alert, because expectedAlerts or expectedWait declares them normal"`
	Managed  []string `json:"managed,omitempty" nullable:"false" doc:"the channels with a finding or with dead letters that the last applied configuration lists; applying it again resets settings that were changed by hand"`

	PausedSchedules []string `json:"pausedSchedules,omitempty" nullable:"false" doc:"the names of all paused schedules"`

	ErrorQueues []ErrorQueue `json:"errorQueues,omitempty" nullable:"false" doc:"all queues in which messages wait that consumers have failed in other queues, unless those expect LeatFailuresForwarded"`

	ExpectedErrorQueues []ErrorQueue `json:"expectedErrorQueues,omitempty" nullable:"false" doc:"the error queues that errorQueues leaves out, because their failures are expected"`

	Failing []Finding `json:"failing,omitempty" nullable:"false" doc:"up to 10 queues, replication points and outboxes whose attempts fail while none succeeds; without those that have an alert for it, or expect one"`

	Pauses []Pause `json:"pauses,omitempty" nullable:"false" doc:"all paused queues, replication points and schedules"`

	Outboxes []Outbox `json:"outboxes,omitempty" nullable:"false" doc:"all outboxes whose streams the user may read, by name"`
}

// Pause says why a queue, a replication point or a schedule is paused.
type Pause struct {
	Kind   string `json:"kind" enum:"queue,point,schedule"`
	Name   string `json:"name" doc:"a point is named stream/point"`
	Reason string `json:"reason"`
}

// Alert is an alert rule whose condition holds.
type Alert struct {
	Name     string    `json:"name" doc:"name of the rule in Prometheus"`
	Title    string    `json:"title"`
	Notice   bool      `json:"notice,omitempty" doc:"true: it needs attention, but may be intended or harmless, so leat doctor passes"`
	Count    int       `json:"count" doc:"number of all findings"`
	Findings []Finding `json:"findings" nullable:"false" doc:"up to 10, or to the limit of the request; the worst first"`
}

// Finding is one instance of an alert, such as a stuck queue.
type Finding struct {
	Labels map[string]string `json:"labels,omitempty" doc:"labels of the alert in Prometheus, such as queue, or stream and point"`
	Detail string            `json:"detail"`
	Value  float64           `json:"value,omitempty" doc:"what the rule measures, such as seconds, messages or the used part of a limit"`
	Fix    string            `json:"fix,omitempty" doc:"SQL, or a command of leat, that fixes the problem or shows its cause"`

	FiringSeconds Seconds `json:"firingSeconds,omitempty" doc:"by how much a duration exceeds its threshold, which tells new findings from old ones; absent if the rule has no such threshold"`
}

// Backlog says whether the messages of a queue are being consumed.
type Backlog struct {
	Queue           string           `json:"queue"`
	Ready           int64            `json:"ready"`
	Delayed         int64            `json:"delayed"`
	InFlight        int64            `json:"inFlight"`
	Dead            int64            `json:"dead"`
	OldestMessageID domain.MessageID `json:"oldestMessageId,omitempty" doc:"the ready message that has waited longest"`
	WaitSeconds     Seconds          `json:"waitSeconds" doc:"time since that message was published, or since its delay or backoff ended"`
	Consumers       int64            `json:"consumers" doc:"consumers that are connected to any broker; polls do not count"`
	IdleSeconds     *Seconds         `json:"idleSeconds,omitempty" doc:"time since a consumer last took or settled a message; absent if none has, or if no message is ready"`
	Paused          bool             `json:"paused,omitempty"`

	Retrying     int64   `json:"retrying,omitempty" doc:"those of the delayed messages that have failed before, and wait for their next attempt"`
	Failed       int64   `json:"failed,omitempty" doc:"attempts that failed in the last 10 minutes"`
	Expired      int64   `json:"expired,omitempty" doc:"messages that expired in the last 10 minutes, unless the queue only serves to delay them"`
	Error        string  `json:"error,omitempty" doc:"the commonest error, while an alert reports failing attempts, for a user who may read the queue"`
	DeliveryRate float64 `json:"deliveryRate,omitempty" doc:"the queue's rate limit, in deliveries per second"`
	Throttled    bool    `json:"throttled,omitempty" doc:"true: messages wait because of deliveryRate, so more consumers would not help"`
	ForwardsDead bool    `json:"forwardsDead,omitempty" doc:"true: dead letters move to another channel, as in a retry loop, and do not stay in the queue"`
}

// ReaderLag is the consumer lag of a replication point or a mirror.
type ReaderLag struct {
	Stream     string  `json:"stream,omitempty" doc:"absent for a mirror of the log"`
	Point      string  `json:"point,omitempty"`
	Mirror     string  `json:"mirror,omitempty"`
	Lag        int64   `json:"lag" doc:"number of messages, or positions of the log, that wait"`
	LagSeconds Seconds `json:"lagSeconds" doc:"age of the oldest of them"`
	Readers    int     `json:"readers" doc:"members that read with the point now"`
	Paused     bool    `json:"paused,omitempty"`
	Failed     bool    `json:"failed,omitempty" doc:"whether the point has stopped at a poison message, or the mirror cannot write to its target"`
	Retrying   bool    `json:"retrying,omitempty" doc:"whether the point is retrying a failed message"`
}
