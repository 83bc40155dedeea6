package cli

import (
	"cmp"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/literal"
)

func scheduleCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "schedule",
		Short: "Publish recurring messages on a cron schedule",
		Long: "Publish recurring messages on a cron schedule. The running brokers publish each\n" +
			"message exactly once. These commands declare, list, run, pause and delete the schedules.",
	}
	cmd.AddCommand(scheduleDeclareCommand(c), scheduleListCommand(c), scheduleShowCommand(c), scheduleRunCommand(c),
		schedulePauseCommand(c), scheduleResumeCommand(c), scheduleDeleteCommand(c))
	return cmd
}

func scheduleDeclareCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "declare <schedule> [payload|-]",
		Short: "Create or update a schedule",
		Long: "Create or update a schedule. The payload of its messages is the argument, the\n" +
			"file of --file, or stdin.",
		Example: `  leat schedule declare nightly '{"report":"sales"}' --cron '0 3 * * *' --zone Europe/Berlin --to reports`,
	}
	var (
		f    publishFlags
		spec api.ScheduleSpec
	)
	flags := cmd.Flags()
	flags.StringVar(&spec.Cron, "cron", "", "minute, hour, day of month, month and day of week; six fields begin with the second")
	flags.StringVar(&spec.Zone, "zone", "", "time zone of --cron, such as Europe/Berlin (default UTC)")
	flags.StringVar(&spec.Channel, "to", "", "channel that gets the messages")
	flags.StringVar(&spec.Overlap, "overlap", "", "allow, or skip a run while the last one is unfinished in its queue (default allow)")
	f.addContentFlags(flags)
	cmd.RunE = c.withBroker(func(c *call) error {
		if spec.Cron == "" || spec.Channel == "" {
			return usageErrorf(cmd, "give --cron and --to")
		}
		if err := f.check(c); err != nil {
			return err
		}
		in, err := f.openInput(c)
		if err != nil {
			return err
		}
		defer in.Close()
		payload, err := literal.ReadAll(in)
		if err != nil {
			return fmt.Errorf("read payload: %w", err)
		}
		m, err := f.message(payload)
		if err != nil {
			return &usageError{cmd, err}
		}
		spec.RoutingKey = m.RoutingKey
		spec.Payload = m.Payload
		spec.PayloadBase64 = m.PayloadBase64
		spec.ContentType = m.ContentType
		spec.Headers = m.Headers
		spec.Priority = m.Priority
		spec.TTL = m.TTL
		schedule, err := c.broker.DeclareSchedule(c.ctx(), c.args[0], spec)
		if err == nil {
			f.warnOfInvalidJSON(c, payload)
		}
		return c.printSchedule(&schedule, err)
	})
	return cmd
}

func scheduleListCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List schedules, with their last run, its outcome and their next run",
		RunE: c.withBroker(func(c *call) error {
			schedules, err := c.broker.SchedulesWithLastRun(c.ctx())
			if err != nil {
				return err
			}
			return c.show(api.ScheduleList{Schedules: schedules}, func(t *table) {
				t.startList("schedules", "SCHEDULE", "CHANNEL", "CRON", "ZONE", "NEXT", "LAST RUN", "OUTCOME", "LAST MESSAGE", "FAILURE", "STATE")
				for i := range schedules {
					s := &schedules[i]
					outcome := emptyCell
					if s.LastRun != nil {
						outcome = s.LastRun.Outcome
					}
					next := &s.Next[0]
					if s.Paused != "" {
						next = nil
					}
					t.row(s.Schedule, s.Channel, terminalSafe(s.Cron), s.Zone, next, s.DueAt, outcome, lastMessageIDText(s), textOrDash(s.Failure), scheduleStateText(s))
				}
			})
		}),
	}
}

func scheduleShowCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "show <schedule>",
		Short: "Show a schedule, with its last run and its next run times",
		RunE: c.withBroker(func(c *call) error {
			schedule, err := c.broker.Schedule(c.ctx(), c.args[0])
			return c.printSchedule(&schedule, err)
		}),
	}
}

func scheduleRunCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "run <schedule>",
		Short: "Publish a schedule's message now; its regular times stay as they are",
		RunE: c.withBroker(func(c *call) error {
			published, err := c.broker.RunSchedule(c.ctx(), c.args[0])
			if err != nil {
				return err
			}
			return c.show(published, func(t *table) { publishedRows(t, api.PublishResult{Messages: []api.Published{published}}) })
		}),
	}
}

func schedulePauseCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "pause <schedule>",
		Short: "Pause a schedule: it publishes nothing until it is resumed",
		Long: "Pause a schedule: it publishes nothing until leat schedule resume, even if it is\n" +
			"declared again. Its messages stay in their queue, and leat schedule run still works.",
	}
	reason := c.addPauseReasonFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error { return c.setSchedulePause(reason()) })
	return cmd
}

func scheduleResumeCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "resume <schedule>",
		Short: "Resume a paused schedule at its next regular time, without catching up",
		RunE:  c.withBroker(func(c *call) error { return c.setSchedulePause("") }),
	}
}

// setSchedulePause pauses the schedule in the arguments. "" resumes it.
func (c *call) setSchedulePause(reason string) error {
	schedule, err := c.broker.AlterSchedule(c.ctx(), c.args[0], api.SchedulePatch{Paused: &reason})
	return c.printSchedule(&schedule, err)
}

func scheduleDeleteCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "delete <schedule>",
		Short: "Delete a schedule; its messages stay",
		RunE: c.withBroker(func(c *call) error {
			if err := c.broker.DeleteSchedule(c.ctx(), c.args[0]); err != nil {
				return err
			}
			return c.printResult(struct{}{}, "schedule %s is deleted", c.args[0])
		}),
	}
}

func lastMessageIDText(s *api.Schedule) string {
	if s.MessageID == 0 {
		return emptyCell
	}
	return s.MessageID.String()
}

func scheduleStateText(s *api.Schedule) string {
	switch {
	case s.Paused != "":
		return "paused: " + terminalSafe(s.Paused)
	case s.SkippedSince != nil && s.SkippedFor == s.HeldMessageID:
		return fmt.Sprintf("runs skipped since %s: a circuit holds message %d", cellText(s.SkippedSince), s.SkippedFor)
	case s.SkippedSince != nil:
		return fmt.Sprintf("runs skipped since %s: message %d was unfinished", cellText(s.SkippedSince), s.SkippedFor)
	default:
		return "active"
	}
}

// printSchedule shows a schedule, unless there was an error.
func (c *call) printSchedule(s *api.Schedule, err error) error {
	if err != nil {
		return err
	}
	return c.show(s, func(t *table) {
		t.row("schedule", s.Schedule)
		t.row("state", scheduleStateText(s))
		t.row("cron", terminalSafe(s.Cron)+", "+s.Zone)
		t.row("channel", s.Channel)
		t.row("routing key", terminalSafe(s.RoutingKey))
		t.row("payload", payloadPreview(s.Content))
		t.row("headers", textOrDash(string(s.Headers)))
		t.row("priority", s.Priority)
		t.row("time to live", valueOrText(s.TTL, "forever"))
		t.row("overlap", cmp.Or(s.Overlap, "allow"))
		nextLabel := "next"
		if s.Paused != "" {
			nextLabel = "next if resumed"
		}
		for _, next := range s.Next {
			t.row(nextLabel, next.Format(time.RFC3339))
		}
		t.row("last due", s.DueAt)
		t.row("last message", lastMessageIDText(s))
		if s.LastRun != nil {
			lastRunRows(t, s.LastRun)
		}
		if s.HeldMessageID != 0 {
			t.row("circuit", fmt.Sprintf("holds message %d, so that run is unfinished: see leat circuit list", s.HeldMessageID))
		}
		t.row("failure", textOrDash(s.Failure))
		t.row("client", terminalSafe(s.Actor))
		t.row("declared at", s.DeclaredAt)
	})
}

func lastRunRows(t *table, run *api.ScheduleRun) {
	when := cellText(run.At)
	if run.Manual {
		when += ", by hand: " + textOrDash(run.Actor)
	}
	t.row("last run", when)
	t.row("outcome", fmt.Sprintf("%s (message %d in %s)", run.Outcome, run.MessageID, terminalSafe(run.Channel)))
	if run.Forwarded != nil {
		t.row("dead letter", forwardedText(run.Forwarded))
	}
	if run.EndedAt != nil {
		t.row("ended at", run.EndedAt)
	}
	if run.Error != "" {
		t.row("error", terminalSafe(run.Error))
	}
}
