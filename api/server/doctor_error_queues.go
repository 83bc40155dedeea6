package server

import (
	"context"

	"leat/eventstore/literal"
)

// reportErrorQueues names the queues in which messages wait that consumers have failed elsewhere. These leave no dead letters that
// the doctor could count, and their alert ends after a few minutes.
func (d *doctor) reportErrorQueues(ctx context.Context) {
	found, expected, err := d.alertState.ErrorQueues(ctx, d.queries)
	if err != nil {
		d.fail("queues", "", "%v", err)
	}
	for _, queue := range found {
		mend := literal.ShellCommand("leat peek", []string{queue.Name}) + " -- fix the cause, then send them back with " + queue.Fix
		d.notice("queues", mend, "error queue %s has messages that failed in other queues", queue.Name)
	}
	for _, queue := range expected {
		d.pass("queues", "the failures in error queue %s are expected", queue.Name)
	}
}
