package cli

import (
	"github.com/spf13/cobra"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// asOfFlag is a flag for a moment in the past: a position of the log, a time, or an age.
type asOfFlag struct {
	timeFlag
	position domain.Position // 0 if a time or an age was given
}

// addAsOfFlag adds the flag to a command.
func addAsOfFlag(cmd *cobra.Command) *asOfFlag {
	f := new(asOfFlag)
	cmd.Flags().Var(f, "as-of", "show the state at this position of the log, at this time, or this long ago")
	return f
}

// String is the value as the API takes it. It is "" without a value.
func (f *asOfFlag) String() string {
	if f.position > 0 {
		return f.position.String()
	}
	return f.timeFlag.String()
}

// Set parses the value.
func (f *asOfFlag) Set(text string) error {
	if p, err := literal.Int(text); err == nil && p > 0 {
		*f = asOfFlag{position: domain.Position(p)}
		return nil
	}
	f.position = 0
	return f.timeFlag.Set(text)
}

// Type is the name of the value in --help.
func (f *asOfFlag) Type() string { return "position|time|age" }

// apply makes the command's queries return the historical state that --as-of selects, if the flag is set.
func (f *asOfFlag) apply(c *call) {
	if at := f.String(); at != "" {
		c.broker = c.broker.AsOf(at)
	}
}
