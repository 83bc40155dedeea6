package cli

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"leat/cmd/leat/internal/sandbox"
)

// testKitVariables are read by the clients' test kits, which pass their environment on to leat sandbox.
var testKitVariables = []string{"LEAT_PROGRAM", "LEAT_SANDBOX_URL"}

func sandboxCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sandbox",
		Short: "Provide disposable brokers for the tests of an application",
		Long: "Provide disposable brokers for the tests of an application. Each test gets an empty\n" +
			"broker, on a temporary PostgreSQL that is deleted at the end. The clients' test kits\n" +
			"start this command themselves, unless LEAT_SANDBOX_URL has the URL that it prints.",
	}
	var config sandbox.Config
	cmd.Flags().Uint16Var(&config.Port, "port", 0, "port on 127.0.0.1; 0: a free one")
	attached := cmd.Flags().Bool("attached", false, "stop when stdin is closed, and thus with the process that started the sandbox")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		ctx, stop := context.WithCancel(cmd.Context())
		defer stop()
		if *attached {
			// Once the parent is gone, a log line or a closed terminal would otherwise kill the process before it has cleaned up.
			signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE, syscall.SIGHUP)
			go func() {
				_, _ = io.Copy(io.Discard, cmd.InOrStdin())
				stop()
			}()
		}
		config.Logger = newLogger(c.logOutput, slog.LevelWarn)
		config.Version = version
		config.Serving = func(url string) { fmt.Fprintln(cmd.OutOrStdout(), url) }
		ignoreLibpqVariables()
		return sandbox.Run(ctx, config)
	}
	return cmd
}
