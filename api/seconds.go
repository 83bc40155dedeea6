package api

import (
	"math"
	"time"
)

// Seconds is a measured time, such as an age or a latency. It is a number in JSON.
type Seconds float64

// SecondsOf converts a time.Duration.
func SecondsOf(d time.Duration) Seconds { return Seconds(d.Seconds()) }

// Duration converts s to a time.Duration.
func (s Seconds) Duration() time.Duration {
	return time.Duration(math.Round(float64(s) * float64(time.Second)))
}
