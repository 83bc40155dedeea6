package cli

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// selector is a single-valued flag that selects what a command removes or moves. With a plain flag, a second value
// would replace the first, and an empty value would be taken as no filter.
type selector struct {
	pflag.Value

	empty error // error for an empty value; nil if that is allowed
	given *string
}

// Set parses the value.
func (s *selector) Set(text string) error {
	switch {
	case text == "" && s.empty != nil:
		return s.empty
	case s.given != nil && *s.given != text:
		return errors.New("must not be given twice: run the command once for each value")
	}
	s.given = &text
	return s.Value.Set(text)
}

// selectOnce makes flags refuse a second value.
func selectOnce(cmd *cobra.Command, names ...string) {
	for _, name := range names {
		flag := cmd.Flags().Lookup(name)
		if _, done := flag.Value.(*selector); !done {
			flag.Value = &selector{Value: flag.Value}
		}
	}
}

// selectors makes the named flags reject a repeated or empty value. An empty value usually comes from an unset shell
// variable.
func selectors(cmd *cobra.Command, names ...string) {
	selectOnce(cmd, names...)
	for _, name := range names {
		text := "must not be empty"
		if other := cmd.Flags().Lookup("without-" + name); other != nil {
			text += "; --" + other.Name + " selects " + strings.TrimPrefix(other.Usage, "only ")
		}
		if s, ok := cmd.Flags().Lookup(name).Value.(*selector); ok {
			s.empty = errors.New(text)
		}
	}
}

// valueOf returns a flag's underlying value, without wrappers.
func valueOf(flag *pflag.Flag) pflag.Value {
	if s, ok := flag.Value.(*selector); ok {
		return s.Value
	}
	return flag.Value
}
