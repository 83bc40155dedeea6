package cli

import (
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// repeatableTypes are the types of flags that collect all their values.
var repeatableTypes = []string{"stringSlice", "stringArray", "name=value", "message-id"}

// warnOfRepeatedFlags warns of each flag whose last value has replaced a different one. Settings that the environment can
// also give are exempt, because aliases and service files override them in this way on purpose.
func warnOfRepeatedFlags(cmd *cobra.Command, commandLine []string) {
	flags := pflag.NewFlagSet(cmd.Name(), pflag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.AddFlagSet(cmd.Flags())
	values := map[string][]string{}
	_ = flags.ParseAll(commandLine, func(flag *pflag.Flag, value string) error { // cobra has accepted the same arguments
		if flag.Annotations[envVarAnnotation] == nil && !slices.Contains(repeatableTypes, flag.Value.Type()) {
			values[flag.Name] = append(values[flag.Name], value)
		}
		return nil
	})
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if len(slices.Compact(values[name])) > 1 {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: --%s takes one value, so only the last one counts\n", name)
		}
	}
}

// periodFlags are the pairs of flags for the beginning of a period, which belongs to it, and its end, which does not.
var periodFlags = [][2]string{{"since", "until"}, {"after", "before"}}

// warnOfEmptyPeriod warns of a period in which nothing can have happened, such as one from a day until the same day.
func warnOfEmptyPeriod(cmd *cobra.Command) {
	for _, names := range periodFlags {
		begin := givenTime(cmd, names[0])
		end := givenTime(cmd, names[1])
		if begin == nil || end == nil {
			continue
		}
		sameAge := begin.ago != 0 && begin.ago == end.ago // their times differ, because they were parsed one after the other
		if sameAge || !end.After(begin.Time) {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: the period is empty, because --%s is not later than --%s. "+
				"A date means the beginning of that day, so for a whole day, give --%[1]s the next one\n", names[1], names[0])
		}
	}
}

// givenTime returns the value of a time flag, or nil if the command line does not have one of this name.
func givenTime(cmd *cobra.Command, name string) *timeFlag {
	if !cmd.Flags().Changed(name) {
		return nil
	}
	value, _ := unwrapFlagValue(cmd.Flags().Lookup(name)).(*timeFlag)
	return value
}
