package cli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// translatedFlag is a flag whose text is translated into the form that pflag parses.
type translatedFlag struct {
	pflag.Value

	translate func(string) (string, error)
}

// Set parses the value.
func (s *translatedFlag) Set(text string) error {
	text, err := s.translate(text)
	if err != nil {
		return err
	}
	return s.Value.Set(text)
}

func translator[T any](parse func(string) (T, error)) func(string) (string, error) {
	return func(text string) (string, error) {
		value, err := parse(text)
		return fmt.Sprint(value), err
	}
}

// allowLenientFlagValues makes the flags of cmd and its subcommands, and their environment variables, accept the alternative
// notations that package literal parses, such as those for durations.
func allowLenientFlagValues(cmd *cobra.Command, args []string) {
	wrap := func(flag *pflag.Flag) {
		if translate := translatorOf(cmd, flag, args); translate != nil {
			flag.Value = &translatedFlag{flag.Value, translate}
			if flag.DefValue == "0s" || flag.DefValue == "[]" {
				flag.DefValue = "" // hide the zero default in --help, as pflag does for its built-in types
			}
		}
	}
	cmd.Flags().VisitAll(wrap)
	cmd.PersistentFlags().VisitAll(wrap)
	for _, below := range cmd.Commands() {
		allowLenientFlagValues(below, args)
	}
}

// showSwitchesPlainly keeps pflag from writing --help[=true|false] in the help. That concerns only the switches that cobra adds
// when a command runs, because pflag does not recognize a translatedFlag as a switch.
func showSwitchesPlainly(root *cobra.Command) {
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		cmd.Flags().VisitAll(func(flag *pflag.Flag) {
			if flag.Value.Type() == "bool" {
				flag.Value = &translatedFlag{flag.Value, translator(literal.Bool)}
			}
		})
		help(cmd, args)
	})
}

func translatorOf(cmd *cobra.Command, flag *pflag.Flag, args []string) func(string) (string, error) {
	switch flag.Value.Type() {
	case "bool":
		return translator(literal.Bool)
	case "duration":
		return translator(literal.Duration)
	case "float64":
		return translator(literal.Float)
	case "int", "int64":
		if strings.HasSuffix(flag.Name, "bytes") || flag.Name == "size" {
			return translator(literal.Size)
		}
		return translator(literal.Int)
	case "string", "stringSlice", "stringArray":
		return func(text string) (string, error) {
			if slices.Contains(args, text) && isFlag(cmd, text) {
				return "", fmt.Errorf("the value is missing before the next flag; if that is the value, write --%s=%s", flag.Name, literal.ShellWord(text))
			}
			return translateText(flag, text)
		}
	default:
		return nil
	}
}

// offsetArg parses the positional argument at the given index as a stream offset.
func (c *call) offsetArg(argument int) (domain.Offset, error) {
	n, err := literal.Int(c.args[argument])
	if err != nil || n < 0 {
		return 0, usageErrorf(c.cmd, "%q is not an offset", c.args[argument])
	}
	return domain.Offset(n), nil
}

func isFlag(cmd *cobra.Command, text string) bool {
	name, _, _ := strings.Cut(text, "=")
	if long, ok := strings.CutPrefix(name, "--"); ok {
		return cmd.Flags().Lookup(long) != nil
	}
	return len(name) == 2 && name[0] == '-' && cmd.Flags().ShorthandLookup(name[1:]) != nil
}

func translateText(flag *pflag.Flag, text string) (string, error) {
	switch {
	case flag.Value.Type() == "stringSlice" && !strings.Contains(text, `"`): // quoted items are CSV, and keep their spaces
		return strings.Join(literal.List(text), ","), nil
	case flag.Name == "paused":
		return literal.Reason(text), nil
	case slices.Contains(flag.Annotations[envVarAnnotation], outboxVariable): // a --from that is a URL
		return text, nil
	case flag.Name == "from" && strings.Count(text, "-")+strings.Count(text, "/") >= 2: // convert a time here, because the broker does not know the local zone
		at, err := literal.Time(text, time.Local)
		return at.Format(time.RFC3339Nano), err
	default:
		return text, nil
	}
}
