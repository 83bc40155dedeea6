package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/supervise"
)

func statusCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the state of the broker and its database",
		Long: "Show the state of the broker and its database. psql can connect with the database URL. The URL of an\n" +
			"embedded PostgreSQL names a socket, which needs no password for the user that runs leat serve.\n\n" +
			"The line 'view checkpoint' is about the recent copy of the queues at which a rebuild would start. It does not limit\n" +
			"how far back --as-of can go.",
		RunE: c.withBroker(func(c *call) error {
			status, err := c.broker.Status(c.ctx())
			if err != nil {
				return err
			}
			return c.show(status, func(t *table) { statusTable(t, status) })
		}),
	}
}

func readyCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ready",
		Short: "Check readiness, for example as a container health check",
		// Ignore the token file: the readiness check needs no token, and a new container has none yet.
		PreRun: func(*cobra.Command, []string) { c.tokenFile = "" },
	}
	timeout := cmd.Flags().Duration("wait", 0, "how long to wait for readiness")
	cmd.RunE = c.withBroker(func(c *call) error {
		until := time.Now().Add(*timeout)
		ready, err := c.broker.Ready(c.ctx())
		for (err != nil || ready.Status != "ok") && time.Now().Before(until) && supervise.Sleep(c.ctx(), 100*time.Millisecond) {
			ready, err = c.broker.Ready(c.ctx())
		}
		if err != nil {
			return err
		}
		err = c.show(ready, func(t *table) {
			t.row("CHECK", "OK", "DETAIL")
			for _, check := range ready.Checks {
				t.row(check.Name, check.OK, textOrDash(check.Detail))
			}
		})
		if err == nil && ready.Status != "ok" {
			err = errNotReady
		}
		return err
	})
	return cmd
}

func statusTable(t *table, s api.Status) {
	t.row("version", fmt.Sprintf("%s, running since %s", s.Version, cellText(s.StartedAt)))
	if s.Identity.ID != "" {
		t.row("log", terminalSafe(s.Identity.String()))
	}
	if s.Open {
		t.row("access", "open: every client that reaches the broker may do everything; leat user create makes the first user")
	} else {
		t.row("access", "for users only")
	}
	t.row("database", fmt.Sprintf("%s on PostgreSQL %s, running since %s",
		terminalSafe(s.Database.Name), s.Database.ServerVersion, cellText(s.Database.StartedAt)))
	t.row("database URL", textOrDash(s.DatabaseURL))
	t.row("last position", fmt.Sprintf("%d, with partitions up to %d", s.LastPosition, s.PartitionedTo))
	t.row("settled position", settledPositionText(s))
	t.row("view checkpoint", viewCheckpointText(s))
	if s.Restored != nil {
		t.row("restored", fmt.Sprintf("noticed %s, at position %d: this database is another one than before", cellText(&s.Restored.At), s.Restored.Position))
	}
	if s.Copy != nil && s.Copy.NeedsTakeover {
		t.row("copy", "the original's mirrors and archives wait for a takeover; if this database replaces it, run leat archive --takeover")
	}
	t.row("disk", s.Disk.String())
	if s.Archive != nil {
		t.row("archive", archiveText(s.Archive))
	}
	for _, a := range s.NightlyArchives {
		t.row("nightly archive", nightlyArchiveText(&a))
	}
	t.row("configuration", configurationText(s.Configuration))
	t.row("queue views", viewsText(s))
	for _, b := range s.Backfills {
		t.row("backfill", fmt.Sprintf("%s: %d %%, %d of %d positions", terminalSafe(b.Name), 100*b.Done/max(b.Total, 1), b.Done, b.Total))
	}
	t.row("paused or stopped", pausedText(s))
	t.row("open circuits", countWithHint(s.OpenCircuits, "leat circuit list"))
	t.row("full queues", countWithHint(s.FullQueues, "leat channel list"))
	t.row("vacuum horizon", holdingSessionText(s.Horizon))
	t.row("tail", logTailText(s.Tail))
	t.row("brokers", strconv.Itoa(len(s.Brokers)))
	t.row("projections", projectionsText(s.Projections))
	t.row("sessions", sessionsText(s.Sessions))
	for _, task := range s.Tasks {
		t.row("task "+task.Name, taskText(task))
	}
}

func pausedText(s api.Status) string {
	names := slices.Clone(s.Paused)
	for _, name := range s.PausedSchedules {
		names = append(names, "schedule "+name)
	}
	return textOrDash(strings.Join(names, ", "))
}

func archiveText(a *api.Archive) string {
	text := fmt.Sprintf("%s, up to position %d in %d files, lag %s", a.Location, a.To, a.Files, a.LagSeconds.Duration().Round(time.Second))
	if a.PendingErasures > 0 {
		text += fmt.Sprintf("; pending erasures: %d", a.PendingErasures)
	}
	if a.DamagedFiles > 0 {
		text += fmt.Sprintf("; damaged files: %d", a.DamagedFiles)
	}
	if a.Failure != "" {
		text += "; fails: " + a.Failure
	}
	return text
}

func settledPositionText(s api.Status) string {
	if s.SettledHolder == nil {
		return s.SettledPosition.String()
	}
	return fmt.Sprintf("%d, %s", s.SettledPosition, holdingSessionText(s.SettledHolder))
}

func viewCheckpointText(s api.Status) string {
	if s.CheckpointAt == nil {
		return emptyCell
	}
	return fmt.Sprintf("%d, written %s", s.Checkpoint, cellText(s.CheckpointAt))
}

func viewsText(s api.Status) string {
	switch {
	case !s.ViewsAlive:
		return "being rebuilt from the log"
	case s.Unplaced > 0:
		return fmt.Sprintf("complete, except for %d messages that are not in their queues yet", s.Unplaced)
	default:
		return "complete"
	}
}

func configurationText(a *api.Applied) string {
	if a == nil {
		return emptyCell
	}
	text := fmt.Sprintf("applied %s by %s", cellText(a.At), textOrDash(a.Actor))
	if a.Drift > 0 {
		text += fmt.Sprintf("; differences since then: %d, see leat config plan", a.Drift)
	}
	if a.ReplacesStartupFile {
		text += "; this broker's --config is another file, and is not in effect, see leat doctor"
	}
	return text
}

// countWithHint formats a count of items, with a hint that names the command that lists them.
func countWithHint(n int64, command string) string {
	if n == 0 {
		return emptyCell
	}
	return fmt.Sprintf("%d: %s shows them", n, command)
}

func holdingSessionText(h *api.Holder) string {
	if h == nil {
		return "held by no session"
	}
	return "held by " + terminalSafe((*eventstore.Holder)(h).String())
}

func logTailText(tail api.Tail) string {
	var text strings.Builder
	fmt.Fprintf(&text, "%s since %s", tail.Mode, cellText(tail.Since))
	if tail.Slot != "" {
		fmt.Fprintf(&text, ": slot %s (%s), %d bytes behind", terminalSafe(tail.Slot), tail.Decoder, tail.LagBytes)
	}
	if tail.Reason != "" {
		fmt.Fprintf(&text, ": %s", terminalSafe(tail.Reason))
	}
	if tail.Reconnects > 0 {
		fmt.Fprintf(&text, "; slots lost: %d", tail.Reconnects)
	}
	return text.String()
}

func taskText(task api.Task) string {
	switch {
	case task.StartedAt == nil:
		return "runs for the first time"
	case task.Error != "":
		return fmt.Sprintf("failed %s, last succeeded %s: %s", cellText(task.StartedAt), cellText(task.SucceededAt), terminalSafe(task.Error))
	default:
		return fmt.Sprintf("succeeded %s, took %s", cellText(task.SucceededAt), task.TookSeconds.Duration().Round(time.Millisecond))
	}
}

func sessionsText(sessions []api.Sessions) string {
	texts := make([]string, len(sessions))
	for i, s := range sessions {
		texts[i] = fmt.Sprintf("%s %d", terminalSafe(s.Application), s.Count)
	}
	return textOrDash(strings.Join(texts, ", "))
}
