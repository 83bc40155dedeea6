package alerts

import (
	"fmt"
	"strconv"
	"time"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/literal"
)

const outboxThreshold = time.Minute

func isSilent(o *eventstore.Outbox) bool { return o.Silent > outboxThreshold }

func hasFreshReport(o *eventstore.Outbox) bool {
	return o.ReportedAt != nil && o.Now.Sub(*o.ReportedAt) <= outboxThreshold
}

// OutboxBehind returns the wait that counts for LeatOutboxBehind. An old report does not count: either the outbox is silent, or a
// forwarder of 1.15.0 has taken over, and will never replace it.
func OutboxBehind(o *eventstore.Outbox) time.Duration {
	if !hasFreshReport(o) {
		return 0
	}
	return o.Behind
}

// OutboxState returns the value of api.Outbox.State.
func OutboxState(o *eventstore.Outbox) string {
	switch {
	case o.ReportedAt == nil:
		return "unreported"
	case isSilent(o):
		return "silent"
	case OutboxBehind(o) <= outboxThreshold:
		return "ok"
	case o.Report.Refused > 0:
		return "blocked"
	default:
		return "behind"
	}
}

// DescribeOutbox says what is known of an outbox that raises no alert.
func DescribeOutbox(o *eventstore.Outbox) string {
	if o.ReportedAt == nil {
		return fmt.Sprintf("outbox %s has never reported, so only leat outbox status shows its rows; forwarders of 1.15.0 do not report", o.Name)
	}
	return fmt.Sprintf("outbox %s had %s %s ago", o.Name, pluralize(o.Report.Waiting, "waiting row"), formatDuration(max(0, o.Now.Sub(*o.ReportedAt))))
}

// outboxAdvice returns a command and the first sentence of its remark. The broker does not know the URL of the application's database.
// The advice names the variable for it, because other users of a machine can see a password in --from.
func outboxAdvice(verb string, arguments ...string) string {
	return literal.ShellCommand("leat outbox "+verb, arguments) + " -- needs the URL of the application's database in LEAT_OUTBOX_FROM."
}

func outboxLabels(o *eventstore.Outbox) map[string]string { return map[string]string{"outbox": o.Name} }

func silentOutboxes(s *State) (found []finding) {
	for _, o := range s.Outboxes {
		if isSilent(&o) {
			found = append(found, finding{
				outboxLabels(&o), o.Silent.Seconds(),
				fmt.Sprintf("no forwarder of outbox %s has reported for %s, so what its application publishes does not arrive", o.Name, formatDuration(o.Now.Sub(*o.ReportedAt))),
				outboxAdvice("run", o.Name) + " It starts a forwarder. If one is running, see its log instead. Only if the outbox's database is gone for good, retire it with " +
					literal.ShellCommand("leat channel delete", []string{o.Stream()}, "--force"),
			})
		}
	}
	return found
}

func laggingOutboxes(s *State) (found []finding) {
	for _, o := range s.Outboxes {
		if OutboxBehind(&o) > outboxThreshold {
			found = append(found, describeWaitingRows(&o))
		}
	}
	return found
}

func describeWaitingRows(o *eventstore.Outbox) finding {
	r := &o.Report
	rows := fmt.Sprintf("%s, the oldest for %s", pluralize(r.Waiting, "waiting row"), formatDuration(api.Seconds(r.OldestSeconds).Duration()))
	f := finding{
		outboxLabels(o), o.Behind.Seconds(), fmt.Sprintf("outbox %s is behind, with %s", o.Name, rows),
		outboxAdvice("status") + " It shows whether the backlog shrinks, and the forwarder's last error",
	}
	switch {
	case len(r.RefusedRows) > 0:
		f.detail = fmt.Sprintf("outbox %s is blocked, with %s: the broker refuses %s", o.Name, rows, describeRow(r.RefusedRows[0]))
		f.fix = outboxAdvice("status") + " It lists the refused rows. Remove the cause, or delete a row for good with leat outbox skip"
	case r.Failure != "":
		f.detail += ": " + r.Failure
	}
	return f
}

func outboxesWithRowsSetAside(s *State) (found []finding) {
	for _, o := range s.Outboxes {
		if o.Report.SetAside == 0 {
			continue
		}
		detail := fmt.Sprintf("outbox %s has set %s aside", o.Name, pluralize(o.Report.SetAside, "row"))
		if len(o.Report.SetAsideRows) > 0 {
			detail += "; the first is " + describeRow(o.Report.SetAsideRows[0])
		}
		found = append(found, finding{
			outboxLabels(&o), float64(o.Report.SetAside), detail,
			outboxAdvice("status") + " It lists the rows. leat outbox send forwards a row without its dedupId, and leat outbox skip deletes it",
		})
	}
	return found
}

// describeRow leaves out what the user's rights have removed.
func describeRow(r eventstore.OutboxRow) string {
	text := "row " + strconv.FormatInt(r.Row, 10)
	if r.Channel != "" {
		text += " for " + r.Channel
	}
	if r.Error != "" {
		text += ": " + r.Error
	}
	return text
}
