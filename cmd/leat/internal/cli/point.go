package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
)

func pointCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "point",
		Short: "List, create, move and delete the replication points of streams",
		Long: "List, create, move and delete the replication points of streams. A point is the durable offset of a\n" +
			"consumer, or of a consumer group, in a stream. A consumer that subscribes with it continues there.",
	}
	cmd.AddCommand(
		pointListCommand(c), pointShowCommand(c), pointCreateCommand(c), pointCommitCommand(c), pointResetCommand(c),
		pointDeleteCommand(c), pointAlterCommand(c), pointWaitCommand(c), pointFailCommand(c), pointSkipCommand(c),
	)
	return cmd
}

func pointListCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "list <stream>",
		Short: "List the points of a stream, with their lag",
		RunE: c.withBroker(func(c *call) error {
			page, err := c.broker.Points(c.ctx(), c.args[0])
			if err != nil {
				return err
			}
			return c.show(page, func(t *table) {
				t.startList("points", "POINT", "NEXT", "LAG", "AGE", "PARTITIONS", "READERS", "STATE")
				for i := range page.Points {
					p := &page.Points[i]
					t.row(p.Point, p.Next, lagCell(p.Lag, p.Lost), formatAge(p.LagSeconds), max(1, len(p.Partitions)), len(p.Members), pointState(p))
				}
			})
		}),
	}
}

func pointShowCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "show <stream> <point>",
		Short: "Show a point and its readers",
		RunE: c.withBroker(func(c *call) error {
			point, err := c.broker.Point(c.ctx(), c.args[0], c.args[1])
			return c.printPoint(&point, err)
		}),
	}
}

const (
	singleActiveUsage = "one reader is active, and the others wait and take over when it leaves"
	pointWaitUsage    = "how long messages may wait for this point before an alert fires; 0s: the stream's expectedWait applies"
)

func pointCreateCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create <stream> <point>",
		Short: "Create a point; an existing point does not move",
	}
	start := addPointStartFlags(cmd, "earliest")
	partitions := cmd.Flags().Int("partitions", 0, "2 to 64 partitions make a consumer group, whose members share the stream by routing key; an existing point may have any multiple (default 1)")
	singleActive := cmd.Flags().Bool("single-active", false, singleActiveUsage)
	expectedWait := cmd.Flags().Duration("expected-wait", 0, pointWaitUsage)
	filter := addPointFilterFlags(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		match, err := filter()
		if err != nil {
			return err
		}
		spec := api.PointSpec{From: start.From, Epoch: start.Epoch, Partitions: *partitions, Match: match, SingleActive: *singleActive}
		spec.ExpectedWait = flagIfSet(cmd, "expected-wait", (*api.Duration)(expectedWait))
		if _, missing := c.broker.Point(c.ctx(), c.args[0], c.args[1]); missing != nil { // an existing point ignores --from
			c.warnIfTrimmed(c.args[0], start.From)
		}
		point, err := c.broker.DeclarePoint(c.ctx(), c.args[0], c.args[1], spec)
		if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Code == domain.PointNotFound { // it was pruned
			spec.Recreate = true
			point, err = c.broker.DeclarePoint(c.ctx(), c.args[0], c.args[1], spec)
		}
		return c.printPoint(&point, err)
	})
	return cmd
}

func pointCommitCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "commit <stream> <point> <offset>",
		Short: "Commit an offset: all messages up to it are processed",
		Long: "Commit an offset: all messages up to it are processed, in all partitions. This also works while a consumer\n" +
			"reads with the point. A commit never moves the point back; leat point reset does.",
	}
	epoch := cmd.Flags().Int64("epoch", 0, "refuse the commit if the stream has another epoch now")
	cmd.RunE = c.withBroker(func(c *call) error {
		offset, err := c.offsetArg(2)
		if err != nil {
			return err
		}
		point, err := c.broker.CommitPoint(c.ctx(), c.args[0], c.args[1], api.PointCommit{Epoch: domain.Position(*epoch), Offset: &offset})
		return c.printPoint(&point, err)
	})
	return cmd
}

const projectorResetNote = "A projector ends if its point is reset behind its stored offsets. To rebuild its read model, stop it, empty its\n" +
	"tables, delete its rows in leat_offsets, and then reset the point to earliest."

func pointResetCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reset <stream> <point>",
		Short: "Reset a replication point to any offset",
		Long: "Reset a replication point to any offset, earlier or later. Its readers are disconnected, and resume there when\n" +
			"they connect again.\n\n" + projectorResetNote,
	}
	start := addPointStartFlags(cmd, "")
	cmd.Flags().BoolVar(&start.KeepAhead, "keep-ahead", false, "with --from earliest: move only the partitions that retention has overtaken")
	dryRun := cmd.Flags().Bool("dry-run", false, "only count what the readers would get again or miss, and change nothing")
	cmd.RunE = c.withBroker(func(c *call) error {
		if start.From == "" {
			return usageErrorf(cmd, "name the new offset: --from earliest, latest, an offset, or a time")
		}
		c.warnIfTrimmed(c.args[0], start.From)
		if *dryRun {
			return c.showResetPlan(*start)
		}
		point, err := c.broker.ResetPoint(c.ctx(), c.args[0], c.args[1], *start)
		if err == nil && !c.machineReadable && start.From != "latest" && !start.KeepAhead {
			fmt.Fprintln(c.errOut, "note:", projectorResetNote)
		}
		return c.printPoint(&point, err)
	})
	return cmd
}

func (c *call) showResetPlan(start api.PointStart) error {
	plan, err := c.broker.PlanReset(c.ctx(), c.args[0], c.args[1], start)
	if err != nil {
		return err
	}
	bound := ""
	if !plan.Exact {
		bound = "up to "
	}
	return c.printResult(plan, "the point would be at offset %d: its readers would get %s%s again, and miss %s%d",
		plan.Next, bound, pluralize(plan.Again, "message"), bound, plan.Missed)
}

func pointDeleteCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "delete <stream> <point>",
		Short: "Delete a point, and end the subscriptions that read with it",
		RunE: c.withBroker(func(c *call) error {
			if err := c.broker.DeletePoint(c.ctx(), c.args[0], c.args[1]); err != nil {
				return err
			}
			return c.printResult(struct{}{}, "point %s of %s is deleted", c.args[1], c.args[0])
		}),
	}
}

// addPointStartFlags adds the flags for a position in a stream.
func addPointStartFlags(cmd *cobra.Command, otherwise string) *api.PointStart {
	var start api.PointStart
	cmd.Flags().StringVar(&start.From, "from", otherwise, "start offset: earliest, latest, an offset, or a time such as 2006-01-02T15:04:05Z")
	cmd.Flags().Int64Var((*int64)(&start.Epoch), "epoch", 0, "epoch of the offset: refuse the request if the stream has another epoch now")
	return &start
}

// addPointFilterFlags adds the flags for the filter of a point. The function returns nil if none of them was given.
func addPointFilterFlags(cmd *cobra.Command) func() (*api.Match, error) {
	flags := cmd.Flags()
	kind := flags.String("match", "", "filter for all readers: exact, topic, headers, or all for no filter (default: topic with --pattern, headers with --headers)")
	pattern := flags.String("pattern", "", "exact: the routing key; topic: words with dots between them, where * is one word and # is any number of words")
	headers := flags.String("headers", "", "a JSON object with names and values of headers; null stands for any value")
	mode := flags.String("headers-mode", "", "a message needs all of the headers (the default), or any one")
	return func() (*api.Match, error) {
		if !slices.ContainsFunc([]string{"match", "pattern", "headers", "headers-mode"}, flags.Changed) {
			return nil, nil
		}
		match := api.Match{Type: *kind, Pattern: flagIfSet(cmd, "pattern", pattern), Mode: *mode}
		if flags.Changed("headers") {
			if match.Headers = json.RawMessage(*headers); !json.Valid(match.Headers) {
				return nil, usageErrorf(cmd, "--headers must be a JSON object")
			}
		}
		return &match, nil
	}
}

// lagCell shows the lag of a point or mirror, with the messages that it has lost to retention.
func lagCell(lag, lost int64) any {
	if lost == 0 {
		return lag
	}
	return fmt.Sprintf("%d (%d lost)", lag, lost)
}

// stoppedOrPausedText tells a point that has stopped at a poison message from one that somebody has paused.
func stoppedOrPausedText(p *api.Point) string {
	if _, stopped := (eventstore.Point{Paused: p.Paused}).StoppedAt(); stopped {
		return "stopped"
	}
	return "paused"
}

func pointState(p *api.Point) string {
	if len(p.Retrying) > 0 {
		return "retrying " + retryText(p, p.Retrying[0])
	}
	if p.Paused == "" && p.HeldKeys > 0 {
		return "holds " + pluralize(p.HeldKeys, "key")
	}
	if p.Paused == "" {
		return emptyCell
	}
	return stoppedOrPausedText(p) + ": " + terminalSafe(p.Paused)
}

func retryText(p *api.Point, r domain.PointRetry) string {
	return fmt.Sprintf("offset %d, attempt %d of %d failed", r.Offset, r.Attempts, p.MaxAttempts)
}

// singleActiveWarning returns a warning if the command makes a point single-active that has several active readers.
func (c *call) singleActiveWarning(p *api.Point) string {
	if !c.cmd.Flags().Changed("single-active") || !p.SingleActive || len(p.Partitions) < 2 {
		return ""
	}
	return fmt.Sprintf("single-active has no effect, because each of the %d partitions can have its own active reader", len(p.Partitions))
}

// printPoint shows a point, unless there was an error.
func (c *call) printPoint(p *api.Point, err error) error {
	if err != nil {
		return err
	}
	c.warn(p.Point, p.Warning)
	c.warn(p.Point, c.singleActiveWarning(p))
	return c.show(p, func(t *table) {
		t.row("stream", p.Stream)
		t.row("point", p.Point)
		t.row("epoch", p.Epoch)
		t.row("next", p.Next)
		t.row("end", p.End)
		t.row("lag", lagCell(p.Lag, p.Lost))
		t.row("age", formatAge(p.LagSeconds))
		if p.Outcome != "" {
			t.row("outcome", p.Outcome)
		}
		if p.Match != nil {
			t.row("match", matchText(*p.Match))
		}
		if p.SingleActive {
			t.row("single active", "yes")
		}
		if p.Paused != "" {
			t.row(stoppedOrPausedText(p), terminalSafe(p.Paused))
		}
		if at := p.StoppedAt; at != nil && at.MessageID != 0 {
			t.row("message", fmt.Sprintf("%d (leat message %[1]d shows it)", at.MessageID))
		}
		for _, r := range p.Retrying {
			t.row("retrying", retryText(p, r))
			if r.MessageID != 0 {
				t.row("message", fmt.Sprintf("%d (leat message %[1]d shows it)", r.MessageID))
			}
			if !r.RetryAt.IsZero() {
				t.row("error", textOrDash(r.Reason))
				t.row("next try", r.RetryAt)
			}
		}
		if p.ParkIn != "" {
			t.row("parks in", fmt.Sprintf("%s, after %d attempts", p.ParkIn, p.MaxAttempts))
		}
		if p.HoldKeys {
			t.row("held keys", p.HeldKeys)
		}
		if r := p.Retry; r != nil {
			t.row("backoff", fmt.Sprintf("%s, %v to %v", r.Strategy, time.Duration(r.BaseDelay), time.Duration(r.MaxDelay)))
		}
		if p.ExpectedWait > 0 {
			t.row("expected wait", p.ExpectedWait.String())
		}
		t.row("created at", p.CreatedAt)
		for _, q := range p.Partitions {
			t.row("partition", q.Partition, q.Next, textOrDash(q.Member))
		}
		for _, m := range p.Members {
			t.row("reader", terminalSafe(m.Member), "at "+m.Broker, terminalSafe(m.Client))
		}
	})
}
