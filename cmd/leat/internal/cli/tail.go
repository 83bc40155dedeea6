package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/literal"
)

func tailCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "tail <stream>",
		Short: "Print the messages of a stream as they arrive",
		Long: "Print the messages of a stream as they arrive, until you interrupt the command. With --point, it\n" +
			"continues after the last committed message of the point. It commits each message after it has printed it,\n" +
			"so every message is printed, even after a crash. If the connection is lost, leat says so on stderr and\n" +
			"connects again.\n\n" +
			"Members of a group share a stream. Start all of them with the same --point, and the first one also with\n" +
			"--partitions.\n\n" +
			"If the output is a pipe, a message is committed once the reader has taken its line. To run a command for\n" +
			"each message, link the stream to a queue, and use leat consume --exec.",
	}
	var config client.SubscribeConfig
	flags := cmd.Flags()
	flags.StringVar(&config.From, "from", "", "where to begin: earliest, latest, an offset, a time, or an age such as 15m (default earliest with --point, otherwise latest); an existing point has precedence")
	flags.Int64Var((*int64)(&config.Epoch), "epoch", 0, "refuse to read if the stream has another epoch (default: any epoch)")
	flags.StringVarP(&config.Point, "point", "p", "", "replication point to continue from and to commit to; it is created, as a single-active one, if it does not exist")
	flags.IntVar(&config.Partitions, "partitions", 0, "number of partitions of a group's point, 2 to 64")
	flags.StringVar(&config.Member, "member", "", "name of this reader of the point (default: a random name)")
	flags.StringVarP(&config.Key, "key", "k", "", "pattern of routing keys: words with dots between them, where * is one word and # is any number of words")
	commit := flags.Bool("commit", true, "commit printed messages to the point")
	count := flags.IntP("count", "n", 0, "end after this many messages")
	cmd.RunE = c.withBroker(func(c *call) error {
		config.NoCommit = !*commit
		if err := checkTailFlags(cmd, &config, *count); err != nil {
			return err
		}
		if age, err := literal.Duration(config.From); err == nil && age > 0 {
			now, err := c.databaseNow()
			if err != nil {
				return err
			}
			config.From = now.Add(-age).UTC().Format(time.RFC3339Nano)
		}
		return tail(c, config, *count)
	})
	return cmd
}

func checkTailFlags(cmd *cobra.Command, config *client.SubscribeConfig, count int) error {
	for _, name := range []string{"commit", "partitions", "member"} {
		if cmd.Flags().Changed(name) && config.Point == "" {
			return usageErrorf(cmd, "--%s needs --point", name)
		}
	}
	if cmd.Flags().Changed("partitions") && (config.Partitions < 2 || config.Partitions > 64) {
		return usageErrorf(cmd, "--partitions must be from 2 to 64")
	}
	if cmd.Flags().Changed("count") && count < 1 {
		return usageErrorf(cmd, "--count must be at least 1")
	}
	return nil
}

func tail(c *call, config client.SubscribeConfig, count int) error {
	defer catchSIGPIPE()()
	n := &connectionNotices{to: c.cmd.ErrOrStderr()}
	config.FailFast = true
	config.Logger = slog.New(slog.DiscardHandler) // the command prints its own notices
	config.OnLost = n.reportDisconnected
	from := config.From
	if from == "" && config.Point != "" {
		from = "earliest"
	}
	config.OnSubscribed = func(f api.SubscribedFrame) {
		if !n.disconnected && !f.Resumed && f.First > 0 {
			c.warnIfTrimmed(c.args[0], from)
		}
		n.reportConnected(fmt.Sprintf("at offset %d", f.Next))
	}
	config.OnPaused = func(reason string) {
		if reason == "" {
			n.printf("point %s was resumed", config.Point)
		} else {
			n.printf("waiting: point %s is paused: %s", config.Point, terminalSafe(reason))
		}
	}
	if !c.machineReadable {
		wasStandby := false
		config.OnAssigned = func(partitions []int) {
			switch {
			case len(partitions) == 0:
				n.printf("waiting as a standby: another reader has point %s", config.Point)
			case config.Partitions > 1:
				n.printf("partitions %d", partitions)
			case wasStandby:
				n.printf("took over point %s", config.Point)
			}
			wasStandby = len(partitions) == 0
		}
	}
	return printStream(c, config, count)
}

func printStream(c *call, config client.SubscribeConfig, count int) error {
	config.MaxBatch = 500
	if count > 0 {
		config.MaxBatch = 1 // with larger batches, the command could print and commit too many messages
	}
	write := func(_ context.Context, text []byte) error { return c.writeLines(text) }
	if config.Point != "" && !config.NoCommit {
		to, err := c.outputPipe()
		if err != nil {
			return err
		}
		if to != nil {
			defer to.Close()
			write = to.Write
			config.MaxBatch = 1
			config.Grace = pipeGrace
		}
	}
	printed := 0
	handle := func(ctx context.Context, batch []client.Message) error {
		var text []byte
		for i := range batch {
			var err error
			if text, err = c.appendStreamMessage(text, &batch[i].StreamMessage); err != nil {
				return err
			}
		}
		if err := write(ctx, text); err != nil {
			return &printFailedError{fmt.Errorf("write messages: %w", err)}
		}
		if printed += len(batch); count > 0 && printed >= count {
			return client.ErrStop
		}
		return nil
	}
	err := c.broker.SubscribeBatches(c.ctx(), c.args[0], config, handle)
	return followExitError(c.ctx(), err, count > 0 && printed >= count)
}

// warnIfTrimmed warns if retention has removed messages that a start at earliest or at a time asks for.
func (c *call) warnIfTrimmed(stream, from string) {
	at, err := literal.Time(from, time.UTC) // earliest stays the zero time
	if err != nil && !isEarliest(from) {
		return
	}
	channel, _ := c.broker.Channel(c.ctx(), stream) // a warning must not fail the command
	if s := channel.Stream; s != nil && s.First > 0 && (at.IsZero() || s.TrimmedUntil != nil && !at.After(*s.TrimmedUntil)) {
		note := fmt.Sprintf("retention has removed the messages before offset %d", s.First)
		c.warn(stream, note)
		c.completeness.add(cutByRetention)
		if c.csv != nil {
			c.csv.Lacks(note)
		}
	}
}

func isEarliest(from string) bool { return literal.Keyword(from, "earliest") == "earliest" }

// followExitError decides which error a command reports when it stops following a stream or queue. Cancellation before
// the command is complete is an error.
func followExitError(ctx context.Context, err error, complete bool) error {
	_, unprinted := errors.AsType[*printFailedError](err) // the connection to the broker can fail with EPIPE too
	switch {
	case unprinted && isBrokenPipe(err):
		return errClosedPipe
	case errors.Is(err, io.ErrClosedPipe):
		return nil // the caller of Run has closed its own io.Pipe
	case err == nil && !complete:
		return context.Cause(ctx)
	default:
		return err
	}
}

// appendStreamMessage appends a message as one line.
func (p printer) appendStreamMessage(text []byte, m *api.StreamMessage) ([]byte, error) {
	if p.field != nil {
		return p.field.append(text, m)
	}
	if !p.machineReadable {
		text = fmt.Appendf(text, "%d  %s  %s  %s", m.Offset, cellText(m.PublishedAt), textOrDash(m.RoutingKey), fullPayloadText(m.Content))
		if headers := headersText(m.Content); headers != emptyCell {
			text = append(text, "  "+headers...)
		}
		return append(text, '\n'), nil
	}
	line := *m
	line.Content = api.SingleLineContent(m.Content)
	text, err := api.Append(text, &line)
	return append(text, '\n'), err
}

// fullPayloadText returns a payload in a form that is safe for a terminal.
func fullPayloadText(c api.Content) string {
	payload := c.Bytes()
	if len(payload) == 0 {
		return emptyCell
	}
	if !utf8.Valid(payload) {
		return fmt.Sprintf("(%d bytes)", len(payload))
	}
	return terminalSafe(string(payload))
}

// connectionNotices tells people on stderr when the connection is lost, and when it works again.
type connectionNotices struct {
	to           io.Writer
	disconnected bool
}

func (n *connectionNotices) printf(format string, args ...any) {
	fmt.Fprintf(n.to, "leat: "+format+"\n", args...)
}

// reportDisconnected reports a lost connection once, and not after each try to connect.
func (n *connectionNotices) reportDisconnected(err error, _ time.Duration) {
	if !n.disconnected {
		n.printf("%v; connecting again", err)
	}
	n.disconnected = true
}

func (n *connectionNotices) reportConnected(where string) {
	if n.disconnected {
		n.printf("connected again, %s", where)
	}
	n.disconnected = false
}
