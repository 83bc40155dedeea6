package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	httpapi "leat/api/http"
)

// version is the build version passed to Main.
var version = "dev"

// Main runs the program with the arguments and streams of the process, and returns its exit code.
func Main(buildVersion string) int {
	version = buildVersion
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal ends the process at once.
	context.AfterFunc(ctx, stop)
	return Run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
}

// Run executes a leat command line with the given streams, and returns the exit code. It leaves signal handling and
// exiting to the caller.
func Run(ctx context.Context, args []string, in io.Reader, out, errs io.Writer) int {
	c := &cli{logOutput: errs, commandLine: args}
	cmd := rootCommand(c)
	allowLenientFlagValues(cmd, args)
	showSwitchesPlainly(cmd)
	out, errs = &terminalEscaper{to: out}, &terminalEscaper{to: errs}
	cmd.SetArgs(args)
	cmd.SetIn(in)
	cmd.SetOut(out)
	cmd.SetErr(errs)
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) { // register completions only on demand, because cobra never frees them
		c.completeFlags(cmd)
	}
	ran, err := cmd.ExecuteContextC(ctx)
	if err = c.completeness.verdict(ran, err); err == nil {
		return exitOK
	}
	if ctx.Err() != nil && isOnlyContextError(ctx, err) {
		printInterruption(errs, err)
		return exitInterrupted
	}
	if errors.Is(err, errClosedPipe) {
		return exitClosedPipe
	}
	c.printError(errs, ran, err)
	return exitCode(err)
}

// Root returns the tree of commands, from which the reference pages are generated.
func Root() *cobra.Command { return rootCommand(&cli{}) }

const rootHelp = `An event-sourced message broker on PostgreSQL.

  leat serve
  leat channel declare orders
  leat publish orders '{"order": 4711}'

The first command starts a broker, with an embedded PostgreSQL. In another terminal, the others create a queue and
send a message, which leat consume orders receives.`

func rootCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:           "leat",
		Short:         "An event-sourced message broker on PostgreSQL",
		Long:          rootHelp,
		Version:       version,
		SilenceUsage:  true,
		SilenceErrors: true,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			if unknown := unknownVariables(cmd.Root(), os.Environ()); len(unknown) > 0 {
				newLogger(os.Stderr, slog.LevelWarn).Warn("nothing reads these environment variables", "names", strings.Join(unknown, ", "))
			}
			return c.prepare(cmd)
		},
	}
	c.addFlags(cmd)
	addCommands(c, cmd)
	c.installUsageChecks(cmd)
	cmd.AddCommand(&cobra.Command{Use: "exit-codes", Short: "What each exit code means, for scripts", Long: exitCodesHelp}) // a help topic
	return cmd
}

// canonicalCommandPath returns a command's path without "leat", such as "channel show".
func canonicalCommandPath(cmd *cobra.Command) string {
	_, path, _ := strings.Cut(cmd.CommandPath(), " ")
	return path
}

// addCommands adds all commands, in the groups of leat --help.
func addCommands(c *cli, root *cobra.Command) {
	group := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	group("Start", serveCommand(c), sandboxCommand(c), contextCommand(c), statusCommand(c))
	group("Declare channels and routes", channelCommand(c), linkCommand(c), scheduleCommand(c), configCommand(c))
	group("Publish", publishCommand(c), transactCommand(c), outboxCommand(c), republishCommand(c))
	group("Consume queues", consumeCommand(c), pollCommand(c), ackCommand(c), nackCommand(c), extendCommand(c), releaseCommand(c), disconnectCommand(c))
	group("Read streams", tailCommand(c), pointCommand(c), streamKeyCommand(c))
	group("Inspect", peekCommand(c), findCommand(c), messageCommand(c), traceCommand(c), logCommand(c), statsCommand(c), consumersCommand(c), failuresCommand(c))
	group("Manage messages and failures",
		deadLettersCommand(c), circuitCommand(c), pauseCommand(c), resumeCommand(c), retryCommand(c), alterCommand(c), cancelCommand(c), purgeCommand(c))
	group("Control access", userCommand(c), tokenCommand(c))
	group("Audit, archive and erase", verifyCommand(c), reconcileCommand(c), signingKeyCommand(c), archiveCommand(c), restoreCommand(c), eraseCommand(c))
	group("Operate", doctorCommand(c), readyCommand(c), migrateCommand(c), rebuildCommand(c), projectionCommand(c), benchCommand(c))
	group("Integrate with other systems", mirrorCommand(c), relayCommand(c))
	group("Reference", openAPICommand(), versionCommand(c))
	root.SetHelpCommandGroupID("Reference")
	root.SetCompletionCommandGroupID("Reference")
}

// Commit is the commit that the program was built from, if the build has recorded it.
var Commit string

type versionResult struct {
	Version string `json:"version"`
	Commit  string `json:"commit,omitempty"`
}

func versionCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the version of this program; leat status shows the broker's",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.printer(cmd).show(versionResult{version, Commit}, func(t *table) {
				t.row("leat version " + version)
				if Commit != "" {
					t.row("commit " + Commit)
				}
			})
		},
	}
}

func openAPICommand() *cobra.Command {
	return &cobra.Command{
		Use:   "openapi",
		Short: "Print the OpenAPI document of the HTTP API, for client generators",
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s\n", httpapi.Document(version))
			return err
		},
	}
}
