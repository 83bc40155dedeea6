package cli

import (
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// repeatableTypes are the types of flags that collect all their values.
var repeatableTypes = []string{"stringSlice", "stringArray", "name=value", "message-id"}

// checkRepeatedFlags refuses a flag whose last value has replaced a different one. The output format, and settings that the
// environment can also give, are exempt, because aliases and service files override them in this way on purpose.
func checkRepeatedFlags(cmd *cobra.Command, commandLine []string) error {
	flags := pflag.NewFlagSet(cmd.Name(), pflag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.AddFlagSet(cmd.Flags())
	values := map[string][]string{}
	_ = flags.ParseAll(commandLine, func(flag *pflag.Flag, value string) error { // cobra has accepted the same arguments
		if flag.Name != "output" && flag.Annotations[envVarAnnotation] == nil && !slices.Contains(repeatableTypes, flag.Value.Type()) {
			values[flag.Name] = append(values[flag.Name], value)
		}
		return nil
	})
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if len(slices.Compact(values[name])) > 1 {
			return usageErrorf(cmd, "--%s must not be given twice: run the command once for each value", name)
		}
	}
	return nil
}

// periodFlags are the pairs of flags for the beginning of a period, which belongs to it, and its end, which does not.
var periodFlags = [][2]string{{"since", "until"}, {"after", "before"}}

// checkPeriod refuses a period in which nothing can have happened, such as one from a day until the same day.
func checkPeriod(cmd *cobra.Command) error {
	for _, names := range periodFlags {
		begin := givenTime(cmd, names[0])
		end := givenTime(cmd, names[1])
		if begin == nil || end == nil {
			continue
		}
		sameAge := begin.ago != 0 && begin.ago == end.ago // their times differ, because they were parsed one after the other
		if sameAge || !end.After(begin.Time) {
			return usageErrorf(cmd, "the period is empty, because --%s is not later than --%s. "+
				"A date means the beginning of that day, so for a whole day, give --%[1]s the next one", names[1], names[0])
		}
	}
	return nil
}

// givenTime returns the value of a time flag, or nil if the command line does not have one of this name.
func givenTime(cmd *cobra.Command, name string) *timeFlag {
	if !cmd.Flags().Changed(name) {
		return nil
	}
	value, _ := unwrapFlagValue(cmd.Flags().Lookup(name)).(*timeFlag)
	return value
}
