package api

import "leat/eventstore/domain"

// RestoreRequest undoes a purge or a cancellation. Exactly one of Events and IDs is set.
type RestoreRequest struct {
	Events []domain.Position  `json:"events,omitempty" nullable:"false" minItems:"1" maxItems:"1000" doc:"positions of message.purged events of the queue, or of a deleted one with its name"`
	IDs    []domain.MessageID `json:"ids,omitempty" nullable:"false" minItems:"1" maxItems:"1000" doc:"single messages, also expired ones"`
	Repeat bool               `json:"repeat,omitempty" doc:"also restore the messages that were restored or republished into the queue before, so that consumers may get them twice"`
	DryRun bool               `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing"`
}

// RestoreResult is the response to a restore.
type RestoreResult struct {
	Selected       int64  `json:"selected"`
	Restored       int64  `json:"restored"`
	CircuitOpen    int64  `json:"circuitOpen" doc:"those of restored that are now held as dead letters, because the circuit of their key is not closed; 0 in a dry run"`
	RestoredBefore int64  `json:"restoredBefore" doc:"messages that were restored or republished into the queue before. Without repeat, they are left out"`
	Waiting        int64  `json:"waiting" doc:"messages that are left out, because they or a copy of them are ready, delayed or in flight in the queue"`
	Superseded     int64  `json:"superseded" doc:"messages that are left out, because a later copy of them is selected too"`
	Gone           int64  `json:"gone" doc:"messages that are left out, because their payload has left the log"`
	QueueFull      int64  `json:"queueFull" doc:"messages that are left out, because the queue evicts and has no room for them. Repeat the request when consumers have made room"`
	Full           string `json:"full,omitempty" enum:"wait,reject" doc:"only in a dry run, if the messages exceed the queue's limit. wait: the queue evicts, so it takes only those that fit. reject: it takes all, and rejects publishes until consumers have made room"`
}
