// Package schedule computes when schedules are due.
package schedule

import (
	"time"
	_ "time/tzdata" // embedded for machines without a time zone database

	"github.com/netresearch/go-cron"

	"leat/commands/internal/check"
	"leat/eventstore/literal"
)

// Timetable is a cron expression in a time zone.
type Timetable struct {
	schedule cron.Schedule
	zone     *time.Location
}

// Check parses the cron expression and time zone of a declaration. The result is valid only if it adds no fault.
func Check(f *check.Faults, expression, zone string) Timetable {
	if name := trailingZone(expression); name != "" {
		f.Invalid(-1, "cron", "ends with the time zone %q: move it to the setting zone, which is --zone on the command line", name)
		return Timetable{}
	}
	if endsWithYear(expression) {
		f.Invalid(-1, "cron", "seems to end with a year, but six fields begin with the second: leave out the year")
		return Timetable{}
	}
	return parse(f, expression, zone)
}

// Parse parses the cron expression and time zone of a stored schedule.
func Parse(expression, zone string) (Timetable, error) {
	var f check.Faults
	t := parse(&f, expression, zone)
	return t, f.Err()
}

func parse(f *check.Faults, expression, zone string) (t Timetable) {
	var err error
	if t.schedule, err = parseCron(expression); err != nil {
		f.Invalid(-1, "cron", "%v", err)
	}
	if t.zone, err = literal.Zone(zone); err != nil {
		f.Invalid(-1, "zone", "%v", err)
	}
	return t
}

// Runs returns n runs, from the first one on.
func (t Timetable) Runs(first time.Time, n int) (runs []time.Time) {
	for run := first.In(t.zone); len(runs) < n && !run.IsZero(); run = t.Next(run) {
		runs = append(runs, run)
	}
	return runs
}

// Next returns the first run after a time, or zero if there is none for years.
//
// When the clock goes forward, a run in the hour that it skips comes an hour later. When the clock goes back, a run
// in the hour that it repeats comes once. But a timetable with a run each hour goes on in both hours.
func (t Timetable) Next(after time.Time) time.Time {
	for from := after.Truncate(time.Second).Add(time.Second); ; {
		from = from.In(t.zone)
		_, end := from.ZoneBounds()
		if !end.IsZero() && !end.After(from) { // advance a day: ZoneBounds ends too early on the last day of far-future leap years
			end = from.Add(24 * time.Hour)
		}
		if run := t.nextRunAtCurrentOffset(from); run.IsZero() || end.IsZero() || run.Before(end) {
			return run
		}
		from = end
	}
}

// nextRunAtCurrentOffset returns the first run at or after from, assuming that the clock does not change again.
func (t Timetable) nextRunAtCurrentOffset(from time.Time) time.Time {
	changed, _ := from.ZoneBounds()
	offset, before := zoneOffsetAt(from), zoneOffsetAt(changed.Add(-time.Second))
	run := t.firstRunAtOffset(from, offset)
	settled := changed.Add((offset - before).Abs())
	switch {
	case changed.IsZero() || run.IsZero() || !from.Before(settled):
	case offset > before:
		if skipped := t.firstRunAtOffset(from, before); skipped.Before(settled) && skipped.Before(run) {
			return skipped
		}
	case run.Before(settled) && !t.runsEveryHour(run.UTC().Add(offset)):
		return t.firstRunAtOffset(settled, offset)
	}
	return run
}

func zoneOffsetAt(at time.Time) time.Duration {
	_, seconds := at.Zone()
	return time.Duration(seconds) * time.Second
}

// firstRunAtOffset returns the first run at or after from on a clock with a fixed offset.
func (t Timetable) firstRunAtOffset(from time.Time, offset time.Duration) time.Time {
	wall := t.schedule.Next(from.UTC().Add(offset - time.Second))
	if wall.IsZero() {
		return wall
	}
	return wall.Add(-offset).In(t.zone)
}

// runsEveryHour reports whether a run, given as wall time in UTC, recurs in every hour of its day.
func (t Timetable) runsEveryHour(wall time.Time) bool {
	for hour := range 24 {
		if at := wall.Add(time.Duration(hour-wall.Hour()) * time.Hour); !t.firstRunAtOffset(at, 0).Equal(at) {
			return false
		}
	}
	return true
}

// Last returns the latest run at or before now. first is a known run that is not after now.
func (t Timetable) Last(first, now time.Time) time.Time {
	last := first
	for back := time.Second; now.Add(-back).After(first); back *= 4 { // search backwards from now: there may be millions of runs since first
		if run := t.Next(now.Add(-back)); !run.IsZero() && !run.After(now) {
			last = run
			break
		}
	}
	for run := t.Next(last); !run.IsZero() && !run.After(now); run = t.Next(run) {
		last = run
	}
	return last
}
