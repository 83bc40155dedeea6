package cli

import (
	"cmp"

	"github.com/spf13/cobra"

	"leat/api"
)

func mirrorCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "mirror",
		Short: "Copy streams, or the log, to NATS JetStream or Kafka",
		Long: "Copy streams, or the log, to NATS JetStream or Kafka, each message exactly once. The running brokers do this.\n" +
			"Mirrors have not been tried against a real Kafka, only against a simulator.\n" +
			"These commands declare and control the mirrors.",
	}
	cmd.AddCommand(mirrorDeclareCommand(c), mirrorListCommand(c), mirrorShowCommand(c), mirrorSkipCommand(c), mirrorStopCommand(c))
	return cmd
}

func mirrorDeclareCommand(c *cli) *cobra.Command {
	var spec api.MirrorSpec
	cmd := &cobra.Command{
		Use:   "declare <mirror>",
		Short: "Create or update a mirror",
		Long: "Create or update a mirror. An existing mirror keeps its offset. A new one continues\n" +
			"after the last message that its target has.",
	}
	flags := cmd.Flags()
	flags.StringVar(&spec.Stream, "stream", "", "stream whose messages are copied")
	flags.BoolVar(&spec.Log, "log", false, "copy all events of the log, instead of a stream")
	flags.StringVar(&spec.Target, "to", "", "where the copies go: nats://host:4222/STREAM or kafka://host:9092/topic, with TLS nats+tls:// or kafka+tls://; "+
		"instead of a password, it has the name of a variable in the environment of the broker: nats://user:LEAT_MIRROR_PASSWORD@host:4222/STREAM; "+
		"for Kafka, ?sasl=scram-sha-256, scram-sha-512 or plain chooses the login. Not tried against a real Kafka")
	flags.StringVar(&spec.From, "from", "", "earliest, which also refills an emptied target, or latest, which leaves out what exists already (default: after the last copy, or earliest)")
	cmd.RunE = c.withBroker(func(c *call) error {
		if spec.Log == (spec.Stream != "") || spec.Target == "" {
			return usageErrorf(cmd, "give --stream or --log, and --to")
		}
		if _, missing := c.broker.Mirror(c.ctx(), c.args[0]); missing != nil && !spec.Log { // an existing mirror keeps its offset
			c.warnIfTrimmed(spec.Stream, cmp.Or(spec.From, "earliest"))
		}
		mirror, err := c.broker.DeclareMirror(c.ctx(), c.args[0], spec)
		return c.printMirror(&mirror, err)
	})
	return cmd
}

func mirrorListCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List mirrors, with their lag",
		RunE: c.withBroker(func(c *call) error {
			mirrors, err := c.broker.Mirrors(c.ctx())
			if err != nil {
				return err
			}
			return c.show(api.MirrorList{Mirrors: mirrors}, func(t *table) {
				t.startList("mirrors", "MIRROR", "SOURCE", "TARGET", "NEXT", "LAG", "FAILURE")
				for i := range mirrors {
					m := &mirrors[i]
					t.row(m.Mirror, mirrorSourceText(m), terminalSafe(m.Target), m.Next, lagCell(m.Lag, m.Lost), textOrDash(m.Failure))
				}
			})
		}),
	}
}

func mirrorShowCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "show <mirror>",
		Short: "Show a mirror",
		RunE: c.withBroker(func(c *call) error {
			mirror, err := c.broker.Mirror(c.ctx(), c.args[0])
			return c.printMirror(&mirror, err)
		}),
	}
}

func mirrorSkipCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "skip <mirror> <offset>",
		Short: "Skip the next message if the target rejects it",
		Long:  "Skip the next message if the target rejects it. The mirror stops at such a message, and its failure names\nthe offset.",
		RunE: c.withBroker(func(c *call) error {
			offset, err := c.offsetArg(1)
			if err != nil {
				return err
			}
			mirror, err := c.broker.SkipMirror(c.ctx(), c.args[0], int64(offset))
			return c.printMirror(&mirror, err)
		}),
	}
}

func mirrorStopCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "stop <mirror>",
		Short: "Delete a mirror; copied messages stay at the target",
		RunE: c.withBroker(func(c *call) error {
			if err := c.broker.DeleteMirror(c.ctx(), c.args[0]); err != nil {
				return err
			}
			return c.printResult(struct{}{}, "mirror %s has stopped", c.args[0])
		}),
	}
}

func mirrorSourceText(m *api.Mirror) string {
	if m.Log {
		return "(the log)"
	}
	return m.Stream
}

// printMirror shows a mirror, unless there was an error.
func (c *call) printMirror(m *api.Mirror, err error) error {
	if err != nil {
		return err
	}
	return c.show(m, func(t *table) {
		t.row("mirror", m.Mirror)
		t.row("source", mirrorSourceText(m))
		t.row("target", terminalSafe(m.Target))
		t.row("next", m.Next)
		t.row("lag", lagCell(m.Lag, m.Lost))
		t.row("failure", textOrDash(m.Failure))
		t.row("declared at", m.DeclaredAt)
	})
}
