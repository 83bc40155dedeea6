package api

import (
	"time"

	"leat/eventstore/domain"
)

// Transaction publishes, acks, commits and cancels atomically. It has 1 to 100 parts.
type Transaction struct {
	Publish []TransactionPublish `json:"publish,omitempty" nullable:"false"`
	Ack     []TransactionAck     `json:"ack,omitempty" nullable:"false"`
	Commit  []TransactionCommit  `json:"commit,omitempty" nullable:"false"`
	Cancel  []TransactionCancel  `json:"cancel,omitempty" nullable:"false" doc:"runs before the publishes, which can so replace a key's waiting messages"`

	NoAutoCause bool `json:"noAutoCause,omitempty" doc:"by default, a transaction that acks or commits exactly one message makes it the cause of the messages without causedBy; true: it does not"`
	Disjoint    bool `json:"disjoint,omitempty" doc:"true: refuse the transaction with invalid_field if links lead from two of its channels to the same one, or from one to another"`
}

// TransactionPublish has messages for one channel.
type TransactionPublish struct {
	Channel string `json:"channel"`
	PublishRequest

	Calls []OutboxCall `json:"calls,omitempty" nullable:"false" maxItems:"10000" doc:"from the forwarder of an outbox: one element for each message"`
}

// OutboxCall says who has published a message to an outbox, and when.
type OutboxCall struct {
	Client string    `json:"client,omitempty" maxLength:"255" doc:"name of the client. The actor becomes the producer, a slash and this name, and the message gets it in the header leat-outbox-client"`
	At     time.Time `json:"at" doc:"time of the call. The event has it as calledAt, and the message in the header leat-outbox-time"`
}

// TransactionAck acks messages of one queue.
type TransactionAck struct {
	Queue    string   `json:"queue"`
	Receipts []string `json:"receipts" nullable:"false"`
}

// TransactionCancel cancels the waiting messages of a routing key.
type TransactionCancel struct {
	Queue      string `json:"queue"`
	RoutingKey string `json:"routingKey"`
}

// TransactionCommit moves a replication point by compare-and-set.
type TransactionCommit struct {
	Stream string         `json:"stream"`
	Point  string         `json:"point"`
	From   *domain.Offset `json:"from,omitempty" doc:"first offset that the transaction covers, which must be the next message of the point or partition; default: offset"`
	PointCommit
}

// TransactionResult is the response to a Transaction.
type TransactionResult struct {
	Duplicate bool            `json:"duplicate" doc:"true: all acks and commits were done before, so nothing was published now"`
	Publish   []PublishResult `json:"publish" nullable:"false" doc:"in the order of the request; empty for a duplicate"`
	Cancel    []CancelResult  `json:"cancel,omitempty" nullable:"false" doc:"in the order of the request; absent for a duplicate"`
}
