package spec

import (
	"fmt"
	"time"
)

// Duration is a time.Duration that is text in JSON, such as "1m30s".
type Duration time.Duration

// String formats the duration as Go does.
func (d Duration) String() string { return time.Duration(d).String() }

// MarshalText implements encoding.TextMarshaler.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(text []byte) error {
	parsed, err := time.ParseDuration(string(text))
	if err != nil {
		return fmt.Errorf("must be a duration such as 250ms, 5s or 1h30m, not %.100q", text)
	}
	*d = Duration(parsed)
	return nil
}
