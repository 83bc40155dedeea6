package domain

// HeldRun is the next messages of one partition of a point, whose keys the point seems to hold.
type HeldRun struct {
	Stream, Point, Actor string
	Generation           Position // of the point
	Lease                Lease    // also without a group
	Floor                Offset   // the cursor has to be here, or further, for all earlier messages to be handled
	Messages             []*StreamMessage
}

// HeldResult says what has become of a HeldRun. The zero value means that it has to wait.
type HeldResult struct {
	Passed   int  // the point has passed so many of its messages
	Free     bool // the message after those is not held
	Released bool // nor is that message's key
}
