package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"leat/api"
)

func purgeCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "purge <queue>",
		Short: "Remove all ready and delayed messages of a queue",
		Long:  "Remove all ready and delayed messages of a queue. Messages in flight and dead letters stay, and the log\nkeeps every message. The command asks first. Without a terminal it needs --yes.",
	}
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask before removing them")
	cmd.RunE = c.withBroker(func(c *call) error {
		if !*yes {
			if err := c.confirmPurge(); err != nil {
				return err
			}
		}
		var warning string
		purged, err := c.broker.OnWarning(func(_, text string) { warning = text }).Purge(c.ctx(), c.args[0])
		if err != nil {
			return err
		}
		c.warn(c.args[0], warning)
		if purged == 0 {
			return c.printResult(api.PurgeResult{Warning: warning}, "0 messages removed: %s", c.whyNotPurged())
		}
		return c.printResult(api.PurgeResult{Purged: purged, Warning: warning}, "%s removed", pluralize(purged, "message"))
	})
	return cmd
}

var errNotPurged = errors.New("nothing was removed")

func (c *call) confirmPurge() error {
	if err := c.requireTerminal(); err != nil {
		return err
	}
	channel, err := c.broker.Channel(c.ctx(), c.args[0])
	if err != nil {
		return err
	}
	n := countsOf(channel)
	return c.confirm(fmt.Sprintf("Remove %d ready and %d delayed messages of %s?", n.Ready, n.Delayed, channel.Name))
}

// inputIsTerminal reports whether the input of the command is a terminal.
func (c *call) inputIsTerminal() bool {
	file, ok := c.cmd.InOrStdin().(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// requireTerminal returns a usage error if stdin is not a terminal, which a confirmation prompt needs.
func (c *call) requireTerminal() error {
	if !c.inputIsTerminal() {
		return usageErrorf(c.cmd, "%s asks before it removes anything, which needs a terminal: give --yes", c.cmd.Name())
	}
	return nil
}

// confirm names the log, and asks a question on a terminal.
func (c *call) confirm(question string) error {
	if err := c.requireTerminal(); err != nil {
		return err
	}
	c.printLogIdentity()
	fmt.Fprintf(c.cmd.ErrOrStderr(), "%s [y/N] ", question)
	response, err := bufio.NewReader(c.cmd.InOrStdin()).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read response: %w", err)
	}
	if response = strings.ToLower(strings.TrimSpace(response)); response != "y" && response != "yes" {
		return errNotPurged
	}
	return nil
}
