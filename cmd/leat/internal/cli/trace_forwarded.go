package cli

import (
	"cmp"
	"strings"

	"leat/api"
	"leat/queries"
)

// hiddenChannel stands for a channel that the broker has not named.
const hiddenChannel = "another channel"

// forwardedText says what it means that a queue has moved a dead letter, and where it went.
func forwardedText(f *api.Forwarded) string {
	to := terminalSafe(cmp.Or(strings.Join(f.To, ", "), hiddenChannel))
	switch f.Outcome {
	case queries.ForwardFailed:
		return "failed, moved to " + to
	case queries.ForwardReturned:
		return "failed, moved to " + to + ", returned since"
	case queries.ForwardRetrying:
		return "moved to " + to + " for a retry"
	case queries.ForwardDelayed:
		return "moved to " + to + " after its delay"
	default: // an outcome of a later release
		return "moved to " + to
	}
}

// forwardedReason says why a forwarded message has failed. It is "" for one that has only ended its delay.
func forwardedReason(f *api.Forwarded) string {
	if f.Outcome == queries.ForwardDelayed {
		return ""
	}
	return reasonText(f.Reason, f.Error, "")
}

func returnVerb(r *api.Returned) string {
	if r.Moved {
		return "moved"
	}
	return "returned"
}

func returnedToText(r *api.Returned) string {
	return returnVerb(r) + " to " + terminalSafe(cmp.Or(r.To, hiddenChannel))
}

func returnedFromText(r *api.Returned) string {
	return returnVerb(r) + " from " + terminalSafe(cmp.Or(r.From, hiddenChannel))
}
