package api

// RetryNowRequest selects the messages that wait for a retry.
type RetryNowRequest struct {
	RoutingKey *string `json:"routingKey,omitempty" maxLength:"255" doc:"only messages with this routing key, which must not be empty; default: all"`
	DryRun     bool    `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing"`
}

// RetryNowResult is the response to a RetryNowRequest.
type RetryNowResult struct {
	Retried int64 `json:"retried" doc:"number of messages that were waiting for a retry, and are due now"`
}
