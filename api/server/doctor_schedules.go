package server

import (
	"time"

	"leat/commands"
	"leat/eventstore/literal"
)

// reportMisdatedSchedules names the schedules that wait for a date which a wrong clock has set.
func (d *doctor) reportMisdatedSchedules() {
	for _, s := range d.alertState.Schedules {
		if s.Paused != "" || !commands.ScheduleIsMisdated(s.Cron, s.Zone, s.NextAt, d.alertState.Status.Now) {
			continue
		}
		mend := literal.ShellCommand("leat schedule run", []string{s.Name}) +
			" -- publishes its message once, and resumes the schedule. To publish nothing now, pause the schedule and resume it"
		d.fail("schedules", mend, "schedule %s does not run until %s, because the clock of PostgreSQL was ahead when that date was set",
			s.Name, s.NextAt.UTC().Format(time.RFC3339))
	}
}

// reportPausedSchedules adds only notices, because a pause is intended. But it outlasts deployments, and so is easily forgotten.
func (d *doctor) reportPausedSchedules() {
	for _, s := range d.alertState.Schedules {
		if s.Paused != "" {
			mend := literal.ShellCommand("leat schedule resume", []string{s.Name}) + " -- if the pause is no longer needed"
			d.notice("schedules", mend, "schedule %s is paused: %s", s.Name, s.Paused)
		}
	}
}
