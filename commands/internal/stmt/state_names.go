package stmt

// The stored states that the statements of commands compare with (see migrations/state_names.go), as SQL literals.
const (
	Ready     = "0"
	Delayed   = "1"
	LaneReady = "0"
)
