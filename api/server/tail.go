package server

import (
	"leat/api"
	"leat/replication"
)

// tailStatusOf converts the state of the tail (the feed of new stream messages) to its API type.
func tailStatusOf(s replication.State, walEnd uint64) api.Tail {
	tail := api.Tail{
		Mode:       string(s.Mode),
		Since:      s.Since.UTC(),
		Decoder:    s.Decoder,
		Reason:     s.Reason,
		Slot:       s.Slot,
		Reconnects: s.Reconnects,
	}
	if s.Slot != "" {
		tail.ReceivedLSN = s.Received.String()
		tail.LagBytes = max(0, int64(walEnd)-int64(s.Received))
	}
	return tail
}
