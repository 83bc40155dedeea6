package api

import "time"

// RetryNowRequest selects the messages that wait for a retry.
type RetryNowRequest struct {
	RoutingKey   *string    `json:"routingKey,omitempty" maxLength:"255" doc:"only messages with this routing key, which must not be empty; default: all"`
	FailedBefore *time.Time `json:"failedBefore,omitempty" doc:"only messages whose last attempt failed before this time, such as the countedAt of a dry run"`
	DryRun       bool       `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing"`
}

// RetryNowResult is the response to a RetryNowRequest.
type RetryNowResult struct {
	Retried int64 `json:"retried" doc:"number of messages that were waiting for a retry, and are due now"`

	CountedAt *time.Time `json:"countedAt,omitempty" doc:"only in a dry run: as failedBefore, it keeps the command from taking later failures"`
}
