// Package schedule computes when schedules are due.
package schedule

import (
	"errors"
	"strings"
	"time"
	_ "time/tzdata" // for machines without time zones

	"github.com/netresearch/go-cron"

	"leat/commands/internal/check"
)

// Timetable is a cron expression in a time zone.
type Timetable struct {
	of   cron.Schedule
	zone *time.Location
}

// parser reads expressions as Vixie cron does: if day of month and day of week are both given, one of them is
// enough. It also takes seconds as the first of six fields, and L, W and #.
var parser = cron.MustNewParser(cron.SecondOptional | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow |
	cron.DowOrDom | cron.StepWildcard | cron.StrictDays | cron.Extended)

// Check parses a cron expression and a time zone. The result is valid only if it adds no fault.
func Check(f *check.Faults, expression, zone string) (t Timetable) {
	var err error
	if t.of, err = parseCron(expression); err != nil {
		f.Invalid(-1, "cron", "%v", err)
	}
	if t.zone, err = parseZone(zone); err != nil {
		f.Invalid(-1, "zone", "%v", err)
	}
	return t
}

// Parse parses a cron expression and a time zone.
func Parse(expression, zone string) (Timetable, error) {
	var f check.Faults
	t := Check(&f, expression, zone)
	return t, f.Err()
}

// Runs returns n runs, from the first one on.
func (t Timetable) Runs(first time.Time, n int) (runs []time.Time) {
	for run := first.In(t.zone); len(runs) < n && !run.IsZero(); run = t.Next(run) {
		runs = append(runs, run)
	}
	return runs
}

func parseCron(text string) (cron.Schedule, error) {
	if strings.Contains(text, "=") {
		return nil, errors.New("has a time zone: give it as zone")
	}
	return parser.Parse(text)
}

// parseZone accepts the name of a time zone, such as Europe/Berlin. "" is UTC.
func parseZone(name string) (*time.Location, error) {
	if name == "Local" {
		return nil, errors.New("must be the name of a time zone, such as Europe/Berlin")
	}
	return time.LoadLocation(name)
}

// Next returns the first run after a time, or zero if there is none for years.
//
// When the clock goes forward, a run in the hour that it skips comes an hour later. When the clock goes back, a run
// in the hour that it repeats comes once. But a timetable with a run each hour goes on in both hours.
func (t Timetable) Next(after time.Time) time.Time {
	next := t.of.Next(after.In(t.zone))
	for t.repeats(next) {
		next = t.of.Next(next)
	}
	return next
}

// repeats reports whether the clock shows a time for the second time, and the first time was enough.
func (t Timetable) repeats(at time.Time) bool {
	changed, _ := at.ZoneBounds()
	if changed.IsZero() {
		return false
	}
	_, offset := at.Zone()
	_, before := changed.Add(-time.Second).Zone()
	back := time.Duration(before-offset) * time.Second
	if at.Sub(changed) >= back {
		return false
	}
	shown := time.Date(at.Year(), at.Month(), at.Day(), at.Hour(), at.Minute(), at.Second(), 0, time.UTC)
	runs := func(at time.Time) bool { return t.of.Next(at.Add(-time.Second)).Equal(at) }
	return !runs(shown.Add(-back)) && !runs(shown.Add(back))
}

// Last returns the last run up to now. The run at first is not after now.
func (t Timetable) Last(first, now time.Time) time.Time {
	last := first
	for back := time.Second; now.Add(-back).After(first); back *= 4 { // there may be millions of runs since the first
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
