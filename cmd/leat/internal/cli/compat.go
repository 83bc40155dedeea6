package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/cmd/leat/internal/bench"
	"leat/commands"
)

// addDeprecatedAliases adds the commands and flags of earlier releases. Help hides them.
func addDeprecatedAliases(c *cli, root *cobra.Command) {
	alias := func(name, successor string, cmd *cobra.Command) *cobra.Command {
		cmd.Use = name + strings.TrimPrefix(cmd.Use, cmd.Name())
		cmd.Hidden = true
		cmd.Long = "Deprecated: use leat " + successor + "."
		cmd.Example = ""
		cmd.Annotations = map[string]string{successorAnnotation: successor}
		return cmd
	}
	replay := logCommand(c)
	replay.ResetCommands()
	root.AddCommand(alias("replay", "log", replay), alias("dlq", "dead-letters", deadLettersCommand(c)))
	findSubcommand(root, "log").AddCommand(alias("show", "log partitions", logPartitionsCommand(c)))
	findSubcommand(root, "channel").AddCommand(alias("get", "channel show", channelShowCommand(c)))
	addLegacyBenchSyntax(c, findSubcommand(root, "bench"))
}

const successorAnnotation = "successor"

// canonicalCommandPath returns a command's path without "leat", such as "channel show". For a deprecated alias, it returns the
// path of the replacement.
func canonicalCommandPath(cmd *cobra.Command) string {
	if !cmd.HasParent() {
		return ""
	}
	return cmp.Or(cmd.Annotations[successorAnnotation], strings.TrimSpace(canonicalCommandPath(cmd.Parent())+" "+cmd.Name()))
}

func findSubcommand(parent *cobra.Command, name string) *cobra.Command {
	children := parent.Commands()
	return children[slices.IndexFunc(children, func(cmd *cobra.Command) bool { return cmd.Name() == name })]
}

// benchSubcommandByCase maps the cases of leat bench [case]... to today's subcommands. "" marks a workload that is gone.
var benchSubcommandByCase = map[string]string{
	"publish": bench.Publish, "drain": bench.Consume, "cycle": bench.Both, "endtoend": bench.Both, "latency": bench.Latency, "stream": bench.Stream,
	"depth": "", "rebuild": "", "fanout": "", "failure": "", "audit": "",
}

const goBenchmarksHint = "run the Go benchmarks with make bench in a source checkout"

// legacyBenchFlags holds the flags of the deprecated syntax of leat bench, which takes benchmark cases as arguments.
type legacyBenchFlags struct {
	flags                                       *pflag.FlagSet
	only, via                                   []string
	mode, tempDir                               string
	keyCount, payloadSize, messageCount, rounds int
	quick                                       bool
}

// addLegacyBenchSyntax keeps the deprecated syntax of leat bench working: a case argument, such as drain/8x100, or one of the
// deprecated flags runs the old benchmark suite.
func addLegacyBenchSyntax(c *cli, bench *cobra.Command) {
	s := &legacyBenchFlags{flags: bench.PersistentFlags()}
	s.flags.StringSliceVar(&s.only, "only", nil, "")
	s.flags.StringSliceVar(&s.via, "via", []string{"http"}, "")
	s.flags.StringVar(&s.mode, "mode", commands.Standard, "")
	s.flags.StringVar(&s.tempDir, "temp-dir", "", "")
	s.flags.IntVar(&s.keyCount, "keys", 0, "")
	s.flags.IntVar(&s.payloadSize, "payload", 256, "")
	s.flags.IntVar(&s.messageCount, "messages", 0, "")
	s.flags.IntVar(&s.rounds, "rounds", 1, "")
	s.flags.BoolVar(&s.quick, "quick", false, "")
	s.flags.Duration("duration", 0, "") // the subcommands define their own --duration
	s.flags.String("database-url", "", "")
	s.flags.Int("events", 0, "")
	s.flags.Int("fill", 0, "")
	s.flags.VisitAll(func(f *pflag.Flag) { f.Hidden = true })

	bench.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	for _, cmd := range append([]*cobra.Command{bench}, bench.Commands()...) {
		run := cmd.RunE
		cmd.Args = checkBenchArguments
		cmd.RunE = func(cmd *cobra.Command, cases []string) error {
			former := len(cases) > 0
			s.flags.VisitAll(func(f *pflag.Flag) { former = former || f.Changed })
			if !former {
				return run(cmd, nil)
			}
			if cmd != bench {
				cases = append([]string{cmd.Name()}, cases...)
			}
			return s.run(c, cmd, append(cases, s.only...))
		}
	}
}

func checkBenchArguments(cmd *cobra.Command, args []string) error {
	others := slices.DeleteFunc(slices.Clone(args), func(arg string) bool {
		name, _, _ := strings.Cut(arg, "/")
		_, known := benchSubcommandByCase[name]
		return known
	})
	if cmd.HasSubCommands() {
		return rejectUnknownSubcommand(cmd, others)
	}
	return checkPositionalArgs(cmd, others)
}

// run starts a private broker and runs the given benchmark cases on it. It never puts load on the broker at --url.
func (s *legacyBenchFlags) run(c *cli, cmd *cobra.Command, cases []string) (err error) {
	if err := s.check(cmd); err != nil {
		return err
	}
	if len(cases) == 0 {
		cases = []string{"publish", "drain", "endtoend", "latency", "stream"}
	}
	loads := make([]bench.Config, len(cases))
	for i, name := range cases {
		if loads[i], err = s.parseCase(cmd, name); err != nil {
			return err
		}
	}
	stop, err := c.startBroker(cmd.Context(), s.tempDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	for range max(s.rounds, 1) {
		for i, config := range loads {
			fmt.Fprintf(cmd.ErrOrStderr(), "leat: the case %s runs as leat bench %s\n", cases[i], config.Subcommand)
			if err := c.bench(cmd, config); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *legacyBenchFlags) check(cmd *cobra.Command) error {
	changed := cmd.Flags().Changed
	switch {
	case slices.ContainsFunc([]string{"workers", "size", "count", "rate", "batch", "push", "subscribers"}, changed):
		return usageErrorf(cmd, "deprecated cases and flags cannot be combined with the flags of %s", cmd.CommandPath())
	case changed("database-url"):
		return usageErrorf(cmd, "--database-url is gone: start leat serve --database-url on a scratch database, and run leat bench both --url")
	case changed("events"), changed("fill"), !slices.Equal(s.via, []string{"http"}):
		return usageErrorf(cmd, "the workloads of --events, --fill and --via commands are gone: %s", goBenchmarksHint)
	case s.mode != commands.Standard && s.mode != commands.FIFO:
		return usageErrorf(cmd, "--mode must be standard or fifo")
	case min(s.keyCount, s.messageCount, s.rounds) < 0:
		return usageErrorf(cmd, "--keys, --messages and --rounds must not be negative")
	}
	return nil
}

// parseCase converts a benchmark case in the deprecated syntax, such as drain or drain/8x100 (8 workers, batches of 100), to
// a bench.Config.
func (s *legacyBenchFlags) parseCase(cmd *cobra.Command, text string) (config bench.Config, err error) {
	name, shape, shaped := strings.Cut(text, "/")
	work, known := benchSubcommandByCase[name]
	if !known {
		return config, usageErrorf(cmd, "the deprecated flags have no case %q", name)
	}
	config = bench.Config{Subcommand: work, Workers: 8, BatchSize: 1, PayloadSize: s.payloadSize, MessageCount: s.messageCount, QueueMode: s.mode, KeyCount: s.keyCount}
	if shaped {
		_, err = fmt.Sscanf(shape+"\n", "%dx%d\n", &config.Workers, &config.BatchSize)
	}
	if work == "" || err != nil {
		return config, usageErrorf(cmd, "the workload %s is gone: %s", text, goBenchmarksHint)
	}
	if s.quick {
		config.MessageCount = cmp.Or(config.MessageCount, 100)
	}
	if s.mode == commands.FIFO {
		config.KeyCount = cmp.Or(config.KeyCount, 1000)
	}
	switch work {
	case bench.Consume:
		config.MessageCount = cmp.Or(config.MessageCount, 20_000)
	case bench.Latency:
		config.Rate = 200
		config.PushConsumers = true
	case bench.Stream:
		config.Subscribers = 10
		config.QueueMode = ""
	}
	if config.Duration, err = cmd.Flags().GetDuration("duration"); err != nil {
		return config, err
	}
	if err := checkBenchConfig(cmd, &config); err != nil {
		return config, err
	}
	if config.MessageCount > 0 {
		config.Duration = 0
	} else if !cmd.Flags().Changed("duration") {
		config.Duration = 700 * time.Millisecond
	}
	return config, nil
}
