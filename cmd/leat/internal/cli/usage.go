package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/agnivade/levenshtein"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/eventstore/literal"
)

// usageError says that the command line is wrong. The command has not done anything.
type usageError struct {
	cmd *cobra.Command // nil if the error belongs to no command
	err error
}

func (e *usageError) Error() string { return e.err.Error() }

func (e *usageError) Unwrap() error { return e.err }

// printHint says how to use the command.
func (e *usageError) printHint(w io.Writer) {
	if e.cmd == nil {
		return
	}
	if !e.cmd.HasSubCommands() {
		fmt.Fprintf(w, "  usage: %s\n", e.cmd.UseLine())
	}
	fmt.Fprintf(w, "  see %s --help\n", e.cmd.CommandPath())
}

func usageErrorf(cmd *cobra.Command, format string, args ...any) error {
	return &usageError{cmd, fmt.Errorf(format, args...)}
}

// checkPositive refuses flags that are given as 0 or less. For the broker, 0 would be the default.
func checkPositive(cmd *cobra.Command, names ...string) error {
	for _, name := range names {
		value := cmd.Flags().Lookup(name).Value.String()
		if cmd.Flags().Changed(name) && (value == "0" || value == "0s" || value[0] == '-') {
			return usageErrorf(cmd, "--%s must be greater than 0", name)
		}
	}
	return nil
}

// installUsageChecks makes wrong usage of a command, and of its subcommands, a *usageError. It also lets shells complete
// their arguments.
func (c *cli) installUsageChecks(cmd *cobra.Command) {
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error { return &usageError{cmd, explainFlagError(cmd, err)} })
	args := checkPositionalArgs
	if cmd.HasSubCommands() {
		args = rejectUnknownSubcommand
		if cmd.RunE == nil {
			cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
		}
	} else {
		cmd.ValidArgsFunction = c.complete
	}
	if cmd.Args == nil {
		cmd.Args = args
	}
	cmd.Args = cobra.MatchAll(checkSystem, cmd.Args)
	for _, below := range cmd.Commands() {
		c.installUsageChecks(below)
	}
}

// commandSynonyms maps the command names of other brokers and tools to leat's, for suggestions.
var commandSynonyms = map[string]string{
	"channel": "queue queues stream streams exchange exchanges topic topics list ls declare create",
	"publish": "send pub produce enqueue", "poll": "get receive", "tail": "subscribe sub follow", "link": "bind binding bindings",
	"context": "login", "serve": "start run server", "declare": "create add new", "create": "declare add new", "save": "add create set",
	"delete": "remove rm drop", "list": "ls", "show": "info describe get", "alter": "update edit set", "use": "select switch",
	"log": "audit replay", "republish": "replay", "trace": "audit", "dead-letters": "dlq",
}

// flagSynonyms maps commonly guessed flag names to the real flags, for suggestions.
var flagSynonyms = map[string]string{
	"channel": "to", "target": "to", "queue": "to", "archive": "to", "topic": "pattern", "fifo": "mode", "stream": "kind", "jsonl": "lines",
	"dead-letter": "action", "discard": "action", "requeue": "action",
}

// flagMistakenForArgument maps a command to the flag whose value users tend to pass as a positional argument.
var flagMistakenForArgument = map[string]string{"archive": "to", "restore": "archive", "erase": "id", "dead-letters recover": "id", "dead-letters purge": "id"}

// explainFlagError words an error of package pflag, and adds what the user may have meant.
func explainFlagError(cmd *cobra.Command, err error) error {
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		if cause := bad.Unwrap().Error(); strings.HasPrefix(cause, "must ") {
			return fmt.Errorf("--%s %s", bad.GetFlag().Name, cause)
		}
		return fmt.Errorf("--%s %s: %w", bad.GetFlag().Name, literal.ShellWord(bad.GetValue()), bad.Unwrap())
	}
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return err
	}
	name := unknown.GetSpecifiedName()
	switch {
	case unknown.GetSpecifiedShortnames() != "" && strings.ContainsAny(name, "0123456789"):
		return fmt.Errorf("%w; write -- before an argument that begins with a minus", err)
	case unknown.GetSpecifiedShortnames() != "":
		return err
	case name == "token":
		return fmt.Errorf("%w; other users could see it, so put the token into %s or a context, or give --token-file", err, tokenVariable)
	case canonicalCommandPath(cmd) == "channel alter" && slices.Contains([]string{"kind", "mode", "type"}, name):
		return fmt.Errorf("%w; a channel keeps its %s, so declare a new one", err, name)
	}
	var near []string
	cmd.Flags().VisitAll(func(flag *pflag.Flag) {
		if flagSynonyms[name] == flag.Name || levenshtein.ComputeDistance(name, flag.Name) <= len(name)/3 ||
			strings.HasSuffix(name, "-"+flag.Name) || slices.Contains(strings.Split(flag.Name, "-"), name) {
			near = append(near, "--"+flag.Name)
		}
	})
	if len(near) == 0 {
		return err
	}
	return fmt.Errorf("%w, do you mean %s?", err, strings.Join(near, " or "))
}

// rejectUnknownSubcommand refuses arguments of a command that has subcommands.
func rejectUnknownSubcommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	text := fmt.Sprintf("unknown command %q for %q", args[0], cmd.CommandPath())
	var near []string
	for _, below := range cmd.Commands() {
		if slices.Contains(strings.Fields(commandSynonyms[below.Name()]), args[0]) {
			near = append(near, below.Name())
		}
	}
	if near == nil {
		cmd.SuggestionsMinimumDistance = 2
		near = cmd.SuggestionsFor(args[0])
	}
	if len(near) > 0 {
		text += ", do you mean " + strings.Join(near, " or ") + "?"
	}
	return &usageError{cmd, errors.New(text)}
}

// checkPositionalArgs compares the arguments with their names in Use. <name> is required, and [name]
// is optional. After three dots there may be more arguments.
func checkPositionalArgs(cmd *cobra.Command, args []string) error {
	names := strings.Fields(cmd.Use)[1:]
	for i, name := range names {
		if strings.HasPrefix(name, "<") && i >= len(args) {
			return usageErrorf(cmd, "%s needs %s", cmd.CommandPath(), strings.TrimSuffix(name, "..."))
		}
	}
	more := len(names) > 0 && strings.HasSuffix(names[len(names)-1], "...")
	if len(args) > len(names) && !more {
		if extra := args[len(names)]; extra == "true" || extra == "false" {
			return usageErrorf(cmd, "%s does not take %q: the value of a switch follows an equals sign, as in --flag=%[2]s", cmd.CommandPath(), extra)
		}
		if len(names) > 0 && names[len(names)-1] == "[payload|-]" {
			return usageErrorf(cmd, "%s does not take %q: put a payload with spaces in quotes", cmd.CommandPath(), args[len(names)])
		}
		if flag := flagMistakenForArgument[canonicalCommandPath(cmd)]; flag != "" {
			return usageErrorf(cmd, "%s does not take %q as an argument: do you mean --%s?", cmd.CommandPath(), args[len(names)], flag)
		}
		return usageErrorf(cmd, "%s does not take %q", cmd.CommandPath(), args[len(names)])
	}
	return nil
}
