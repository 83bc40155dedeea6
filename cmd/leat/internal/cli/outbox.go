package cli

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"leat/cmd/leat/internal/outbox"
	"leat/eventstore"
)

// outboxVariable has the URL of the application's database. LEAT_DATABASE_URL is that of the broker's, and a host may have both.
const outboxVariable = variablePrefix + "OUTBOX_FROM"

func outboxCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "outbox",
		Short: "Publish in the transactions of an application's own database",
		Long: "Publish in the transactions of an application's own database. There, leat.publish writes to an outbox table,\n" +
			"and leat outbox run forwards each committed row to the broker exactly once.",
	}
	cmd.AddCommand(outboxSQLCommand(), outboxRunCommand(c), outboxStatusCommand(c), outboxSkipCommand(c), outboxSendCommand(c))
	return cmd
}

// requireOutboxURL adds the flag --from to a command.
func requireOutboxURL(cmd *cobra.Command) *string {
	from := cmd.Flags().String("from", "", "URL of the application's PostgreSQL database, or file:PATH to read it from a file. "+
		"Other users can see flags, so put a URL with a password into a file or the variable ("+outboxVariable+")")
	cmd.Flags().Lookup("from").Annotations = map[string][]string{envVarAnnotation: {outboxVariable}}
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if *from == "" {
			return usageErrorf(cmd, "give the URL of the application's database with --from or %s", outboxVariable)
		}
		return nil
	}
	return from
}

func outboxSQLCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "sql",
		Short: "Print the migration that creates the outbox in an application's database",
		Long: "Print the migration that creates the outbox and the function leat.publish in an application's database. It needs\n" +
			"no superuser or extension. Apply it again after an upgrade. In Leat's own database, it changes nothing.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := io.WriteString(cmd.OutOrStdout(), outbox.SQL)
			return err
		},
	}
}

// maxOutboxName leaves room for the prefix of its stream.
const maxOutboxName = 200

func outboxRunCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run <name>",
		Short: "Forward the rows of an outbox to the broker, until interrupted",
		Long: "Forward the rows of an outbox to the broker, until interrupted. Any number of forwarders can serve one outbox.\n" +
			"They all use the same name, which no other database may use. The stream leat-outbox.<name> records what has arrived.",
	}
	from := requireOutboxURL(cmd)
	takeover := cmd.Flags().Bool("takeover", false, "continue although either database is a clone or was restored; "+
		"without it, the forwarder stops and says what this would repeat or lose")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !eventstore.IsName(args[0]) || len(args[0]) > maxOutboxName {
			return usageErrorf(cmd, "the name must be 1 to %d bytes of printable UTF-8, without a space at the beginning or end", maxOutboxName)
		}
		broker, err := c.newClient()
		if err != nil {
			return err
		}
		defer broker.Close()
		return outbox.Run(cmd.Context(), outbox.Config{
			Name: args[0], From: *from, Broker: broker, Takeover: *takeover, Logger: newLogger(c.logOutput, slog.LevelInfo),
		})
	}
	return cmd
}

func outboxStatusCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the waiting rows of an outbox, and its last error",
		Long: "Show the waiting rows of an outbox, and its last error. This needs no broker. The exit code is 3 if a forwarder\n" +
			"fails, if a row is refused or set aside, or if a row is older than --max-age.",
	}
	from := requireOutboxURL(cmd)
	maxAge := cmd.Flags().Duration("max-age", time.Minute, "how long a row may wait")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := checkPositive(cmd, "max-age"); err != nil {
			return err
		}
		s, err := outbox.ReadStatus(cmd.Context(), *from)
		if err != nil {
			return err
		}
		if err := c.printer(cmd).show(s, func(t *table) { outboxStatusTable(t, &s) }); err != nil {
			return err
		}
		switch {
		case s.Failing:
			return &exitError{exitDifferent, "a forwarder fails: see its last error"}
		case len(s.Refused) > 0:
			return &exitError{exitDifferent, "a refused row holds back its channel: remove the cause, or the row with leat outbox skip"}
		case s.OldestSeconds.Duration() > *maxAge:
			return &exitError{exitDifferent, fmt.Sprintf("a row has waited for more than %s: check that leat outbox run is running", *maxAge)}
		case s.SetAside > 0:
			return &exitError{exitDifferent, "a row is set aside: delete it with leat outbox skip, or send it without its dedupId with leat outbox send"}
		default:
			return nil
		}
	}
	return cmd
}

func outboxStatusTable(t *table, s *outbox.Status) {
	if s.Name != "" {
		t.row("name", terminalSafe(s.Name))
	}
	t.row("waiting", s.Waiting)
	if s.Waiting > 0 {
		t.row("oldest", s.OldestSeconds.Duration().Round(time.Millisecond).String())
	}
	t.row("forwarded", s.Forwarded)
	t.row("expired", s.Expired)
	t.row("duplicates", s.Duplicates)
	t.row("unroutable", s.Unroutable)
	if s.LastErrorAt != nil {
		t.row("last error", terminalSafe(s.LastError))
		t.row("last error at", s.LastErrorAt)
	}
	for _, r := range s.Refused {
		t.row("refused", terminalSafe(fmt.Sprintf("row %d for %s, attempt %d: %s", r.Row, r.Channel, r.Attempts, r.Error)))
	}
	for _, r := range s.SetAsideRows {
		t.row("set aside", terminalSafe(fmt.Sprintf("row %d for %s: %s", r.Row, r.Channel, r.Error)))
	}
	if more := s.SetAside - int64(len(s.SetAsideRows)); more > 0 {
		t.row("set aside", fmt.Sprintf("%d more, in the table leat.outbox_set_aside", more))
	}
}

func outboxSkipCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "skip <id>",
		Short: "Delete a row that the broker refuses, or that is set aside",
		Long:  "Delete a row that the broker refuses, so that its channel continues, or one that is set aside. leat outbox status shows\nthe row's ID.",
	}
	from := requireOutboxURL(cmd)
	all := cmd.Flags().Bool("all", false, "also delete the rows that wait behind it, or for a row that is set aside, the other such rows of its channel")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := parseRowID(cmd, args[0])
		if err != nil {
			return err
		}
		skipped, err := outbox.Skip(cmd.Context(), *from, id, *all)
		if errors.Is(err, outbox.ErrNotRefused) {
			return &exitError{exitNoResult, err.Error()}
		} else if err != nil {
			return err
		}
		return c.printer(cmd).show(skipped, func(t *table) {
			t.row("channel", terminalSafe(skipped.Channel))
			t.row("deleted", skipped.Deleted)
		})
	}
	return cmd
}

func outboxSendCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "send <id>",
		Short: "Send a row that is set aside, without its dedupId",
		Long: "Send a row that is set aside, without its dedupId. The row returns to the outbox, and the broker stores it beside the\n" +
			"message that has used the dedupId. leat outbox status shows the row's ID.",
	}
	from := requireOutboxURL(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := parseRowID(cmd, args[0])
		if err != nil {
			return err
		}
		sent, err := outbox.Send(cmd.Context(), *from, id)
		if errors.Is(err, outbox.ErrNotSetAside) {
			return &exitError{exitNoResult, err.Error()}
		} else if err != nil {
			return err
		}
		return c.printer(cmd).show(sent, func(t *table) {
			t.row("row", sent.Row)
			t.row("channel", terminalSafe(sent.Channel))
		})
	}
	return cmd
}

func parseRowID(cmd *cobra.Command, text string) (int64, error) {
	id, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, usageErrorf(cmd, "%q is not the ID of a row", text)
	}
	return id, nil
}
