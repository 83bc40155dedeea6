package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// checkRetention lists what keeps old log partitions from being dropped. This is informational, since the data may be
// wanted.
func (d *doctor) checkRetention(ctx context.Context) {
	if alive, err := d.views.Alive(ctx); err != nil || !alive {
		return // the queue views are unavailable, which another check reports
	}
	settings := cmp.Or(d.retentionConfig, &eventstore.Retention{Age: time.Nanosecond})
	read := d.store.LogState
	if d.alertState.Partial {
		read = d.store.BriefLogState
	}
	state, err := read(ctx, settings)
	if err != nil {
		d.fail("retention", "", "%v", err)
		return
	}
	kept, err := d.queries.KeptSpace(ctx)
	if err != nil {
		d.fail("retention", "", "%v", err)
		return
	}
	var notes []string
	if settings.Age <= 0 {
		notes = append(notes, "without --log-retention, the log is kept forever")
	}
	if kept != "" {
		notes = append(notes, "kept beyond retention: "+kept)
	}
	notes = append(notes, describeRetentionPins(state.Partitions)...)
	if d.alertState.Partial {
		notes = append(notes, "leat log partitions shows what messages and dedup IDs hold")
	}
	d.pass("retention", "%s", strings.Join(notes, "; "))
}

// describeRetentionPins describes the pins (reasons to keep events) in complete log partitions: all that block retention, and the
// five oldest others.
func describeRetentionPins(partitions []domain.LogPartition) (notes []string) {
	seen := map[string]bool{"young": true, "checkpoint": true}
	others := 0
	for _, p := range partitions {
		for _, pin := range p.Pins {
			name := strings.TrimSuffix(pin.What+" of "+pin.Channel, " of ")
			switch {
			case !p.Settled || seen[name]:
			case pin.Blocks():
				notes = append(notes, fmt.Sprintf("all events from position %d are held (%s)", pin.Position, name))
			case others < 5:
				others++
				notes = append(notes, fmt.Sprintf("%s since position %d", name, pin.Position))
			}
			seen[name] = true
		}
	}
	return notes
}

// checkNightlyArchives reports the archives for which retention waits, and the erasures that they lack.
func (d *doctor) checkNightlyArchives() {
	const name = "nightly archives"
	firing := d.reportAlerts(name)
	for _, a := range d.alertState.Status.NightlyArchives {
		if a.Erasures > 0 {
			d.notice(name, d.alertState.NextRun(&a), "erasures that are unfinished until the next run on %s: %d", a.Location, a.Erasures)
		} else if !firing {
			d.pass(name, "%s has the log up to position %d, and retention keeps the rest", a.Location, a.To)
		}
	}
}
