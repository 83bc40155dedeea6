package stmt

// The stored states of messages and FIFO keys (see migrations/state_names.go), as SQL literals. With a parameter instead, a
// generic plan could not use the partial indexes.
const (
	Ready     = "0"
	Delayed   = "1"
	InFlight  = "2"
	Dead      = "3"
	LaneReady = "0"
)
