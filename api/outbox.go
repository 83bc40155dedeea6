package api

import "time"

// OutboxReport is what a forwarder has seen in its outbox.
type OutboxReport struct {
	Waiting        int64       `json:"waiting,omitempty" doc:"committed rows that have not reached the broker, without those that are set aside"`
	OldestSeconds  Seconds     `json:"oldestSeconds,omitempty" doc:"age of the oldest of them"`
	Refused        int64       `json:"refused,omitempty" doc:"waiting rows that the broker refuses; each holds back its channel"`
	RefusedRows    []OutboxRow `json:"refusedRows,omitempty" nullable:"false" maxItems:"10" doc:"the first of them"`
	SetAside       int64       `json:"setAside,omitempty" doc:"rows that wait for an operator, because their dedupId was used for other content"`
	SetAsideRows   []OutboxRow `json:"setAsideRows,omitempty" nullable:"false" maxItems:"10" doc:"the first of them"`
	Forwarded      int64       `json:"forwarded,omitempty" doc:"rows that were forwarded so far"`
	Expired        int64       `json:"expired,omitempty" doc:"rows that have expired in the outbox so far"`
	Duplicates     int64       `json:"duplicates,omitempty" doc:"rows that the broker has taken for duplicates so far"`
	Unroutable     int64       `json:"unroutable,omitempty" doc:"rows that no link has taken so far"`
	Failure        string      `json:"failure,omitempty" maxLength:"1024" doc:"why the last attempt of a forwarder has failed, unless a row was the cause; only for a user who may read all channels"`
	ForwardedUntil *time.Time  `json:"forwardedUntil,omitempty" doc:"every row that was written before this time, by the broker's clock, has left the outbox; absent if no forwarder could tell yet"`
}

// The limits of an OutboxReport.
const (
	MaxOutboxRows      = 10
	MaxOutboxTextBytes = 1024
)

// OutboxRow is a row of an outbox that the broker has refused.
type OutboxRow struct {
	Row     int64  `json:"row" doc:"its ID in the outbox"`
	Channel string `json:"channel,omitempty" maxLength:"1024" doc:"absent if the user has no right on it"`
	Error   string `json:"error,omitempty" maxLength:"1024" doc:"absent if the user may not read the channel"`
}

// Outbox is a table in an application's own database, whose rows leat outbox run forwards to the broker.
type Outbox struct {
	Name       string        `json:"name"`
	Stream     string        `json:"stream" doc:"where its forwarders record their batches"`
	Version    int64         `json:"version" doc:"number of batches that the stream has recorded"`
	State      string        `json:"state" enum:"ok,unreported,silent,blocked,behind" doc:"unreported: no forwarder has ever reported. The last three raise an alert"`
	At         time.Time     `json:"at" doc:"time by the database's clock"`
	ReportedAt *time.Time    `json:"reportedAt,omitempty"`
	Report     *OutboxReport `json:"report,omitempty" doc:"the last one"`
}
