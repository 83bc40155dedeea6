package cli

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// singleValueFlag is a single-valued flag that selects what a command removes or moves. With a plain flag, a second value
// would replace the first, and an empty value would be taken as no filter.
type singleValueFlag struct {
	pflag.Value

	errIfEmpty error // error for an empty value; nil if that is allowed
	firstValue *string
}

// Set parses the value.
func (s *singleValueFlag) Set(text string) error {
	switch {
	case text == "" && s.errIfEmpty != nil:
		return s.errIfEmpty
	case s.firstValue != nil && *s.firstValue != text:
		return errors.New("must not be given twice: run the command once for each value")
	}
	s.firstValue = &text
	return s.Value.Set(text)
}

// rejectRepeatedFlags makes flags refuse a second value, also the settings that checkRepeatedFlags exempts.
func rejectRepeatedFlags(cmd *cobra.Command, names ...string) {
	for _, name := range names {
		flag := cmd.Flags().Lookup(name)
		if _, done := flag.Value.(*singleValueFlag); !done {
			flag.Value = &singleValueFlag{Value: flag.Value}
		}
	}
}

// rejectRepeatedOrEmpty makes the named flags reject a repeated or empty value. An empty value usually comes from an unset shell
// variable.
func rejectRepeatedOrEmpty(cmd *cobra.Command, names ...string) {
	rejectRepeatedFlags(cmd, names...)
	for _, name := range names {
		text := "must not be empty"
		if other := cmd.Flags().Lookup("without-" + name); other != nil {
			text += "; --" + other.Name + " selects " + strings.TrimPrefix(other.Usage, "only ")
		}
		if s, ok := cmd.Flags().Lookup(name).Value.(*singleValueFlag); ok {
			s.errIfEmpty = errors.New(text)
		}
	}
}

// unwrapFlagValue returns a flag's underlying value, without wrappers.
func unwrapFlagValue(flag *pflag.Flag) pflag.Value {
	if s, ok := flag.Value.(*singleValueFlag); ok {
		return s.Value
	}
	return flag.Value
}
