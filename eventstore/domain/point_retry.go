package domain

import "time"

// PointRetry is a message that has failed, and that its replication point is retrying.
type PointRetry struct {
	Partition int       `json:"partition"`
	Offset    Offset    `json:"offset"`
	MessageID MessageID `json:"messageId,omitempty" doc:"absent if the stream no longer has the message"`
	Attempts  int       `json:"attempts" doc:"failed attempts so far"`
	Reason    string    `json:"reason,omitempty" doc:"error of the last attempt, as long as the log has it"`
	RetryAt   time.Time `json:"retryAt,omitzero" doc:"end of the backoff; a reader that reconnects tries at once"`
}
