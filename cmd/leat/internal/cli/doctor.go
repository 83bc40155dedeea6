package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
)

func doctorCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Diagnose problems of the database, queues and consumers, and suggest fixes",
		Long: "Examine a database, its server, and the rights of the role in its URL. There is a line for each check: ok, or what\n" +
			"is wrong, why it matters, and the SQL or the command that fixes it. The exit code is 0 only if nothing is wrong.\n\n" +
			"It also evaluates the alert rules, and so finds stuck queues, replication points and mirrors. If a finding is\n" +
			"normal for its channel, say so with leat channel alter --expected-wait or --expected-alerts. For a single\n" +
			"replication point, use leat point alter --expected-wait.\n\n" +
			"With --database-url, the command needs no broker. A broker also knows its disk and its background tasks.\n\n" +
			"The check 'views' compares only a sample of up to 1,500 recent messages with the log; leat verify compares all.\n" +
			"With a large backlog, the check 'queues' reads only the front of each queue, and reports a lower bound.\n\n" +
			"What the checks detect:\n" +
			"  connection   a database that is down, hangs or is read-only, or statement pooling\n" +
			"  clock        clock skew of more than a second\n" +
			"  schema       an outdated server or schema\n" +
			"  rights       missing roles or privileges\n" +
			"  durability   settings and standbys that risk data loss\n" +
			"  move         sequences or a pseudonym key that logical replication has left behind\n" +
			"  autovacuum   tables that are not vacuumed\n" +
			"  horizon      an old snapshot or replication slot that holds vacuum back\n" +
			"  log          an open transaction that holds up readers of the log\n" +
			"  partitions   missing partitions of the log\n" +
			"  indexes      invalid indexes\n" +
			"  connections  a connection limit that is too low\n" +
			"  locks        a lock table that is half full, or too small for the log\n" +
			"  streams      missing settings for logical replication\n" +
			"  slots        abandoned or lagging replication slots\n" +
			"  hosting      functions and views that the server refuses, and what is lost, for information\n" +
			"  tables       tables of an application in Leat's schemas, for information\n" +
			"  views        queue views that are lost, or differ from the log\n" +
			"  brokers      a broker that hangs; with --database-url, a notice if none is alive\n" +
			"  queues       alerts about queues and exchanges; dead letters, open circuits, and poison, forwarded, dropped or unroutable messages are only notices\n" +
			"  readers      alerts about points, projections, relays, mirrors and schedules; an expired run, and a point that has been retrying for 2 minutes, are notices\n" +
			"  outboxes     an outbox that has been blocked, behind or silent for a minute, or has set rows aside\n" +
			"  schedules    a schedule whose next run was set by a clock that was ahead; a paused schedule is a notice\n" +
			"  flows        a chain of causes that has grown by 100 messages within five minutes\n" +
			"  disk         low disk space\n" +
			"  memory       a broker at 80% of its memory limit; with a superuser, PostgreSQL's sessions too\n" +
			"  retention    what holds space in the log, for information\n" +
			"  copy         a restored database that has not taken over from its original, for information\n" +
			"  archive      a continuous archive that fails, lags or is damaged\n" +
			"  evidence     whether checkpoints are signed; an unsigned log passes, and a broker that no longer signs is a notice\n" +
			"  config       a --config file that is not in effect, as a notice\n" +
			"  replica      a read replica without hot_standby_feedback\n" +
			"  tasks        background tasks that fail",
	}
	c.runWithDatabaseMaintainer(cmd, func(ctx context.Context, k databaseMaintainer, p printer) error {
		found, err := k.Examine(ctx)
		if _, down := asUnreachableError(err); down {
			_, _ = fmt.Fprintln(cmd.ErrOrStderr(), "leat: --database-url examines a database without a broker")
		}
		if err != nil {
			return err
		}
		err = p.show(found, func(t *table) {
			for _, check := range found.Checks {
				t.row(check.Name, formatCheck(check))
			}
		})
		if err == nil && !found.OK {
			err = failedChecksError(found)
		}
		return err
	})
	return cmd
}

// livenessTimeout is how long the doctor waits for a broker's first sign of life.
const livenessTimeout = 20 * time.Second

// Examine first makes sure that the broker does not hang. The examination has no timeout, because its time grows with the catalog.
func (r remoteMaintainer) Examine(ctx context.Context) (api.Examination, error) {
	probe, cancel := context.WithTimeout(ctx, livenessTimeout)
	defer cancel()
	if errors.Is(r.Live(probe), context.DeadlineExceeded) {
		return api.Examination{Checks: []api.Check{{
			Name:   "brokers",
			Detail: fmt.Sprintf("the broker has not responded for %s: it hangs, or the network drops its packets", livenessTimeout),
			Mend:   "-- check the network, or restart the broker. --database-url examines the database without it",
		}}}, nil
	}
	return r.Client.Examine(ctx)
}

// failedChecksError names the checks that have failed.
func failedChecksError(found api.Examination) error {
	var failed []string
	for _, check := range found.Checks {
		if !check.OK && !slices.Contains(failed, check.Name) {
			failed = append(failed, check.Name)
		}
	}
	return &exitError{exitFailed, "these checks failed: " + strings.Join(failed, ", ") + "; their lines say what is wrong and how to fix it"}
}

func formatCheck(c api.Check) string {
	text := "ok"
	switch {
	case !c.OK:
		text = "WRONG"
	case c.Alert != "" || c.Mend != "":
		text = "notice"
	}
	if c.Detail != "" {
		text += ": " + terminalSafe(c.Detail)
	}
	if c.Mend != "" {
		text += ". Fix: " + terminalSafe(c.Mend)
	}
	return text
}
