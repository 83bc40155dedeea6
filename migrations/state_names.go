package migrations

import (
	"strconv"
	"strings"

	"leat/eventstore/pgsession"
)

// stateNameReplacer replaces the names of states in SQL functions by their stored numbers. The planner has to see literals, or it
// cannot use the partial indexes on these columns. A misspelt name is a syntax error.
var stateNameReplacer = strings.NewReplacer(
	// The states of a message, as in leat.queue_runs. Their order matters: state <= $DELAYED selects waiting messages.
	"$READY", "0",
	"$DELAYED", "1",
	"$IN_FLIGHT", "2",
	"$DEAD", "3",

	// The states of a FIFO key in leat.lanes.
	"$LANE_READY", "0",
	"$LANE_WAITING", "1", // the FIFO key's first message is not due yet
	"$LANE_IN_FLIGHT", "2",
	"$LANE_GONE", "3", // the FIFO key has no messages, and the sweeper will delete its row

	// No state, but a literal too: the number in the name of this release's sessions.
	"$SESSION_NUMBER", strconv.Itoa(pgsession.SessionNumber),
)
