package server

import (
	"context"
	"slices"

	"leat/eventstore/literal"
)

// reportErrorQueues names the queues in which forwarded failures wait. These leave no dead letters that the doctor could count,
// and their alert ends after a few minutes.
func (d *doctor) reportErrorQueues(ctx context.Context) {
	var sources []string
	for _, b := range d.alertState.Queues {
		if b.ForwardsDead && !slices.Contains(d.alertState.Expectations[b.Queue].Alerts, "LeatFailuresForwarded") {
			sources = append(sources, b.Queue)
		}
	}
	if len(sources) == 0 {
		return
	}
	names, err := d.queries.ErrorQueues(ctx, sources)
	if err != nil {
		d.fail("queues", "", "%v", err)
	}
	for _, name := range names {
		mend := literal.ShellCommand("leat peek", []string{name}) + " -- fix the cause, then send them back with " +
			literal.ShellCommand("leat dead-letters return", []string{name}, "--all")
		d.notice("queues", mend, "error queue %s has messages that failed in other queues", name)
	}
}
