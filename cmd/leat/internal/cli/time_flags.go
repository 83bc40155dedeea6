package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"leat/api"
	"leat/eventstore/literal"
)

// timeFlag is a flag that takes an absolute time or a relative one, such as 2h for two hours ago.
type timeFlag struct {
	time.Time

	ago time.Duration // relative value, such as 2h ago; 0 if an absolute time was given
}

// age returns the flag's relative value, such as 2h for two hours ago, or 0 if an absolute time was given.
func (m *timeFlag) age() time.Duration { return m.ago }

// resolveRelative resolves a relative flag value, such as 2h, to the time that long before now.
func (m *timeFlag) resolveRelative(now time.Time) { m.Time = now.Add(-m.ago) }

// resolveRelativeTimes resolves all time flags that were given as relative values, such as 2h for two hours ago, to absolute
// times.
func (c *call) resolveRelativeTimes() (err error) {
	var now time.Time
	c.cmd.Flags().Visit(func(f *pflag.Flag) {
		m, ok := unwrapFlagValue(f).(interface {
			age() time.Duration
			resolveRelative(now time.Time)
		})
		if !ok || m.age() == 0 || err != nil {
			return
		}
		if now.IsZero() {
			now, err = c.databaseNow()
		}
		m.resolveRelative(now)
	})
	return err
}

// databaseNow returns the database's time, which the log's timestamps come from. It falls back to the local clock for an
// archive, or for a user who may not read the status.
func (c *call) databaseNow() (time.Time, error) {
	if c.cmd.Flags().Changed("archive") {
		return time.Now(), nil
	}
	status, err := c.broker.Status(c.ctx())
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.Forbidden {
		return time.Now(), nil
	}
	return status.Database.Now, err
}

// String is the time, or "" without a value.
func (m *timeFlag) String() string {
	if m.IsZero() {
		return ""
	}
	return m.Format(time.RFC3339Nano)
}

// Set parses the value.
func (m *timeFlag) Set(text string) error {
	ago, noAge := literal.Duration(strings.TrimSuffix(text, " ago"))
	if noAge == nil {
		m.Time = time.Now().Add(-ago)
		m.ago = ago
		return nil
	}
	t, err := literal.Time(text, time.Local)
	if err != nil {
		if !strings.ContainsAny(text, "-/:") && strings.Count(text, ".") < 2 {
			err = noAge
		}
		return fmt.Errorf("neither a time such as 2026-03-01T12:00 nor an age: %w", err)
	}
	m.Time = t
	m.ago = 0
	return nil
}

// Type is the name of the value in --help.
func (m *timeFlag) Type() string { return "time|age" }

// timestampFlag is a flag for a time. Without an offset, it is local.
type timestampFlag struct{ time.Time }

// String is the time, or "" without a value.
func (i *timestampFlag) String() string { return (&timeFlag{Time: i.Time}).String() }

// Set parses the value.
func (i *timestampFlag) Set(text string) error {
	t, err := literal.Time(text, time.Local)
	if err != nil {
		return err
	}
	i.Time = t
	return nil
}

// Type is the name of the value in --help.
func (i *timestampFlag) Type() string { return "time" }

// timeOrNil returns the flag's time, or nil if it is not set.
func (i *timestampFlag) timeOrNil() *time.Time {
	if i.IsZero() {
		return nil
	}
	return &i.Time
}
