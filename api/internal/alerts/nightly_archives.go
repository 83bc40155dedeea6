package alerts

import (
	"fmt"
	"time"

	"leat/eventstore"
	"leat/eventstore/literal"
)

const archiveHoldThreshold = 24 * time.Hour

func holdingArchives(s *State) (found []finding) {
	for _, a := range s.Status.NightlyArchives {
		if a.Holding <= archiveHoldThreshold {
			continue
		}
		found = append(found, finding{
			labels: map[string]string{"archive": a.ID, "location": a.Location}, magnitude: a.Holding.Seconds(),
			detail: fmt.Sprintf("retention has waited for the archive %s for %s, and the log grows; its last run was %s ago",
				a.Location, formatDuration(a.Holding), formatDuration(s.Status.Now.Sub(a.RanAt))),
			fix: s.NextRun(&a),
		})
	}
	return found
}

// NextRun is the fix for anything that waits for a nightly archive. It also says how to give the archive up.
func (s *State) NextRun(a *eventstore.NightlyArchive) string {
	name := literal.ShellWord(a.Location)
	for _, other := range s.Status.NightlyArchives {
		if other.Location == a.Location && other.ID != a.ID {
			name = a.ID
		}
	}
	return fmt.Sprintf("leat archive --to %s -- on the host that has the archive. To give it up for good, run leat archive --forget %s", literal.ShellWord(a.Location), name)
}
