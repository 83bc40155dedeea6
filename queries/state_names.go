package queries

// The stored states of messages and FIFO keys (see migrations/state_names.go), as SQL literals. With a parameter instead, a
// generic plan could not use the partial indexes.
const (
	sqlReady     = "0"
	sqlDelayed   = "1"
	sqlInFlight  = "2"
	sqlDead      = "3"
	sqlLaneReady = "0"
)
