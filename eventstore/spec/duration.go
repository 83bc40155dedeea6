package spec

import (
	"time"

	"leat/eventstore/literal"
)

// Duration is a time.Duration that is text in JSON, such as "1m30s".
type Duration time.Duration

// String formats the duration as Go does.
func (d Duration) String() string { return time.Duration(d).String() }

// MarshalText implements encoding.TextMarshaler.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(text []byte) error {
	parsed, err := literal.Duration(string(text))
	if err != nil {
		return err
	}
	*d = Duration(parsed)
	return nil
}
