package server

import (
	"context"
	"strings"
	"time"
)

// flows detects message loops, in which handlers trigger each other endlessly.
func (d *doctor) flows(ctx context.Context) {
	switch chain, err := d.queries.Runaway(ctx); {
	case err != nil:
		d.wrong("flows", "", "%v", err)
	case chain != nil:
		d.wrong("flows", "", "a chain of causes runs away: it has grown by %d messages in %s, through %s. Handlers may be publishing in a loop; "+
			"leat trace %d --flow shows the chain, and pausing one of its queues stops it",
			chain.Steps, chain.Took.Round(time.Millisecond), strings.Join(chain.Channels, ", "), chain.Last)
	default:
		d.ok("flows", "")
	}
}
