package server

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"leat/api"
	"leat/api/internal/alerts"
	"leat/eventstore/literal"
)

// maxFullScanBytes is the combined size of the queue and dedup tables up to which the doctor scans them fully. Its cost
// must not grow with the backlog.
const maxFullScanBytes = 1 << 20

const backlogBytesSQL = `-- server.backlogBytes
select pg_relation_size('leat.queue_runs') + pg_relation_size('leat.dedup')`

// loadAlertState reads the input of the alert rules, except for disk usage.
func (d *doctor) loadAlertState(ctx context.Context) {
	var (
		bytes int64
		state *alerts.State
	)
	err := d.pool.QueryRow(ctx, backlogBytesSQL).Scan(&bytes)
	if err == nil {
		state, err = alerts.Read(ctx, d.queries, bytes > maxFullScanBytes)
	}
	if err != nil {
		d.fail("alerts", "", "the alert rules cannot be evaluated: %v", err)
		return
	}
	d.alertState = *state
	d.hasAlertState = true
	d.alertState.Tasks = d.tasks.List()
	d.alertState.Status.Now = d.alertState.Status.Now.Add(d.extraTxAgeForTests)
}

// reportAlerts adds the named check's firing and expected alerts to the doctor's report, and the failing attempts that no alert reports
// yet. It reports whether there were any.
func (d *doctor) reportAlerts(name string) bool {
	firing := d.alertState.Firing(name)
	for _, alert := range firing {
		for _, f := range alert.Findings {
			d.checks = append(d.checks, api.Check{Name: name, OK: alert.Notice, Alert: alert.Name, Detail: f.Detail, Mend: f.Fix})
		}
	}
	d.adviseExpectations(name, firing)
	unsuccessful := d.alertState.Unsuccessful(name)
	for _, f := range unsuccessful {
		d.notice(name, f.Fix, "%s", f.Detail)
	}
	expected := d.alertState.Expected(name)
	for _, alert := range expected {
		d.pass(name, "%s is expected in %s", alert.Name, summarizeChannels(alert.Findings))
	}
	return len(firing)+len(unsuccessful)+len(expected) > 0
}

// adviseExpectations names the settings by which the alerts would be expected. It adds lines of its own, so that the fix of a finding
// remains a command that can be run as it is, and silences nothing.
func (d *doctor) adviseExpectations(name string, firing []api.Alert) {
	advised := map[string]bool{}
	for _, alert := range firing {
		when, command := d.alertState.HowToExpect(&alert)
		if command != "" && !advised[command] {
			advised[command] = true
			d.notice(name, command, "if %s, mark it as expected", when)
		}
	}
}

// summarizeChannels names only the first channels, because one pattern may cover thousands.
func summarizeChannels(findings []api.Finding) string {
	const named = 10
	var channels []string
	for _, f := range findings {
		name := alerts.ChannelOf(&f)
		if point := f.Labels["point"]; point != "" {
			name += " (point " + point + ")"
		}
		channels = append(channels, name)
	}
	slices.Sort(channels)
	channels = slices.Compact(channels)
	if len(channels) > named {
		return fmt.Sprintf("%s and %d more", strings.Join(channels[:named], ", "), len(channels)-named)
	}
	return strings.Join(channels, ", ")
}

// reportIfUnserved says that all brokers have ended or hang. That is only a notice, because a database is also examined before its first
// broker starts.
func (d *doctor) reportIfUnserved() {
	if s := &d.alertState; d.hasAlertState && len(s.Tasks) == 0 && len(s.Status.Brokers) == 0 && len(s.Queues)+len(s.Schedules)+len(s.Points) > 0 {
		d.notice("brokers", "-- start a broker, or restart one that hangs", "no broker is alive, so no schedule runs and the statistics stand still")
	}
}

// checkConsumers looks for queues and readers that are stuck.
func (d *doctor) checkConsumers() {
	if d.hasAlertState && d.alertState.Rebuilding == nil {
		found := d.reportAlerts("queues")
		if old := d.alertState.OldDeadLetters(); old != "" {
			d.notice("queues", "leat dead-letters count -- fix the cause, then recover them; purge only what nobody needs", "%s", old)
		} else if !found {
			d.pass("queues", "")
		}
	}
	if d.hasAlertState {
		found := d.reportAlerts("readers")
		if holding := d.reportHeldKeys(); !found && !holding {
			d.pass("readers", "")
		}
	}
}

// checkOutboxes gives each outbox a line, unless a finding has one for it.
func (d *doctor) checkOutboxes() {
	const name = "outboxes"
	d.reportAlerts(name)
	unsuccessful := d.alertState.Unsuccessful(name)
	for _, o := range d.alertState.Outboxes {
		failing := slices.ContainsFunc(unsuccessful, func(f api.Finding) bool { return f.Labels["outbox"] == o.Name })
		if state := alerts.OutboxState(&o); state == "unreported" || state == "ok" && o.Report.SetAside == 0 && !failing {
			d.pass(name, "%s", alerts.DescribeOutbox(&o))
		}
	}
}

// reportHeldKeys reports whether any point holds keys. It adds only notices, because the alerts of the parking queue tell when a
// repair is overdue.
func (d *doctor) reportHeldKeys() (found bool) {
	for _, p := range d.alertState.Points {
		if p.HeldKeys == 0 {
			continue
		}
		found = true
		keys := "1 key"
		if p.HeldKeys > 1 {
			keys = fmt.Sprintf("%d keys", p.HeldKeys)
		}
		d.notice("readers", literal.ShellCommand("leat channel show", []string{p.ParkIn})+" -- fix the handler, and consume this queue with it",
			"point %s of stream %s holds %s, whose messages wait in queue %s", p.Name, p.Stream, keys, p.ParkIn)
	}
	return found
}
