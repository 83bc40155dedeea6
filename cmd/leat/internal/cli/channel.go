package cli

import (
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
)

func channelCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "channel", Short: "List, declare, alter and delete channels"}
	cmd.AddCommand(
		channelListCommand(c), channelShowCommand(c), channelDeclareCommand(c),
		channelAlterCommand(c), channelDeleteCommand(c),
	)
	return cmd
}

func channelListCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List channels with message counts",
	}
	var filter client.ChannelsFilter
	flags := cmd.Flags()
	flags.StringVar(&filter.Search, "search", "", "only channels whose name contains this text, case-insensitive")
	flags.StringVar(&filter.Kind, "kind", "", "only channels of this kind: queue, stream or exchange")
	flags.BoolVar(&filter.Paused, "paused", false, "only paused queues, and streams with a paused replication point")
	flags.StringVar(&filter.Sort, "sort", "", "dead: most dead letters first; ready: most ready messages first; oldest: oldest ready message first (default name)")
	flags.StringVar(&filter.Cursor, "cursor", "", "continue after the previous page")
	flags.IntVarP(&filter.Limit, "limit", "n", 0, "show at most this many, 1 to 1000 (default all, or 100 with another of these flags)")
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		read := func(cursor string) (api.ChannelList, string, error) {
			filter.Cursor = cursor
			list, err := c.broker.ChannelPage(c.ctx(), filter)
			return list, list.NextCursor, err
		}
		return showPages(c, filter.Cursor, read, func(t *table, list api.ChannelList) {
			t.startList("channels", "CHANNEL", "KIND", "READY", "DELAYED", "IN FLIGHT", "DEAD", "CIRCUITS", "OLDEST", "FULL")
			for _, channel := range list.Channels {
				if s := channel.Stream; s != nil {
					t.row(channel.Name, channelKindText(channel), s.Messages, emptyCell, emptyCell, emptyCell, emptyCell, emptyCell, emptyCell)
					continue
				}
				if channel.Counts == nil {
					t.row(channel.Name, channelKindText(channel), emptyCell, emptyCell, emptyCell, emptyCell, emptyCell, emptyCell, emptyCell)
					continue
				}
				n := channel.Counts
				t.row(channel.Name, channelKindText(channel), n.Ready, delayedText(n), n.InFlight, n.Dead, openCircuitsText(channel), formatAge(n.OldestReadySeconds), limitUsageText(*n))
			}
			addNextPageHint(t, list.NextCursor)
		})
	})
	return cmd
}

func channelShowCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "show <channel>",
		Short: "Show a channel, with its policy and message counts",
	}
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		channel, err := c.broker.Channel(c.ctx(), c.args[0])
		if err != nil {
			return err
		}
		return c.show(channel, func(t *table) { channelTable(t, channel) })
	})
	return cmd
}

func channelDeclareCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "declare <channel>",
		Short: "Create a channel (idempotent)",
	}
	kind := cmd.Flags().String("kind", "queue", "queue; stream, where every consumer reads all messages in order; or exchange, which stores nothing and copies messages along its links")
	mode := cmd.Flags().String("mode", "", "mode of a queue: standard (the default), or fifo, which keeps the order of each routing key")
	rule := cmd.Flags().String("type", "", "type of an exchange, which fixes the match type of its links: direct, fanout, topic or headers")
	policy := addPolicyFlags(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		spec := api.ChannelSpec{Kind: *kind, Mode: *mode, Type: *rule, Policy: policy()}
		channel, err := c.broker.DeclareChannel(c.ctx(), c.args[0], spec)
		if err != nil {
			return err
		}
		c.warn(channel.Name, channel.Warning)
		return c.printResult(channel, "%s %s is declared", channelKindText(channel), channel.Name)
	})
	return cmd
}

func channelAlterCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "alter <channel>",
		Short: "Change the given settings of a channel",
	}
	policy := addPolicyFlags(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		patch := api.ChannelPatch{Policy: policy()}
		if patch == (api.ChannelPatch{}) {
			return usageErrorf(cmd, "nothing to alter: give at least one setting")
		}
		channel, err := c.broker.AlterChannel(c.ctx(), c.args[0], patch)
		if err != nil {
			return err
		}
		c.warn(channel.Name, channel.Warning)
		return c.show(channel, func(t *table) {
			channelTable(t, channel)
			if channel.Dropped > 0 {
				t.row("dropped", pluralize(channel.Dropped, "message"))
			}
		})
	})
	return cmd
}

// warn prints a warning about a channel or a point, if there is one.
func (c *call) warn(name, warning string) {
	if warning != "" {
		fmt.Fprintf(c.cmd.ErrOrStderr(), "warning: %s: %s\n", terminalSafe(name), warning)
	}
}

func channelDeleteCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "delete <channel>",
		Short: "Delete a channel with its links, points, schedules and mirrors; its history stays in the log",
	}
	force := cmd.Flags().Bool("force", false, "delete the channel even if it holds messages, or takes the dead letters of queues")
	dryRun := cmd.Flags().Bool("dry-run", false, "only list what the deletion would affect")
	cmd.RunE = c.withBroker(func(c *call) error {
		plan, planErr := c.broker.PlanChannelDeletion(c.ctx(), c.args[0])
		if *dryRun {
			if planErr != nil {
				return planErr
			}
			return c.show(plan, func(t *table) {
				t.row("Nothing has changed. If you delete " + terminalSafe(c.args[0]) + ":")
				deletionEffectRows(t, &plan)
				if plan.NeedsForce && !*force {
					t.row("The deletion needs --force.")
				}
			})
		}
		if err := c.broker.DeleteChannel(c.ctx(), c.args[0], *force); err != nil {
			return err
		}
		return c.show(struct{}{}, func(t *table) {
			t.row(terminalSafe(c.args[0]) + " is deleted")
			deletionEffectRows(t, &plan)
			if planErr != nil { // a failed plan must not prevent the deletion
				t.row("  Any links, replication points, schedules and mirrors of it are deleted too.")
			}
		})
	})
	return cmd
}

func deletionEffectRows(t *table, plan *api.ChannelDeletion) {
	for _, effect := range plan.Effects {
		t.row("  " + terminalSafe(effect.Detail))
	}
}

func channelTable(t *table, c api.Channel) {
	t.row("channel", c.Name)
	t.row("kind", c.Kind)
	if c.Mode != "" {
		t.row("mode", c.Mode)
	}
	if c.Type != "" {
		t.row("type", c.Type)
	}
	if reason := pauseReason(c); reason != "" {
		t.row("paused", terminalSafe(reason))
	}
	t.row("declared at", c.DeclaredAt)
	t.row("epoch", c.Epoch)
	if c.Counts != nil {
		n := *c.Counts
		t.row("ready", n.Ready)
		t.row("delayed", delayedText(&n))
		t.row("in flight", n.InFlight)
		t.row("dead", n.Dead)
		if shown := openCircuitsText(c); shown != emptyCell {
			t.row("open circuits", shown)
		}
		t.row("oldest ready", formatAge(n.OldestReadySeconds))
		t.row("oldest in flight", formatAge(n.OldestInFlightSeconds))
		t.row("full", limitUsageText(n))
		if n.Consumers != nil {
			t.row("consumers", *n.Consumers)
		}
	}
	if c.Stream != nil {
		t.row("first offset", c.Stream.First)
		t.row("next offset", c.Stream.End)
		t.row("messages", c.Stream.Messages)
		t.row("bytes", c.Stream.Bytes)
		t.row("points", c.Stream.Points)
		t.row("closed", c.Stream.Closed)
	}
	if c.Policy != nil {
		policyTable(t, c.Policy)
	}
}

// limitUsageText shows which part of its limit a queue uses.
func limitUsageText(n api.Counts) string {
	if n.Full == nil {
		return emptyCell
	}
	return strconv.FormatFloat(100**n.Full, 'f', 0, 64) + " %"
}

func countsOf(c api.Channel) api.Counts {
	if c.Counts == nil {
		return api.Counts{}
	}
	return *c.Counts
}

// openCircuitsText shows the number of open circuits, for a channel that can have circuits.
func openCircuitsText(c api.Channel) string {
	if c.Policy == nil || c.Policy.QueuePolicy == nil || c.Policy.Circuit == nil {
		return emptyCell
	}
	return strconv.FormatInt(countsOf(c).OpenCircuits, 10)
}

// pauseReason returns why a queue is paused, or "".
func pauseReason(c api.Channel) string {
	if c.Policy == nil || c.Policy.QueuePolicy == nil {
		return ""
	}
	return c.Policy.Paused
}

// channelKindText describes the kind of a channel in some words.
func channelKindText(c api.Channel) string {
	if pauseReason(c) != "" {
		return "paused " + c.Mode + " " + c.Kind
	}
	if c.Type != "" {
		return c.Type + " " + c.Kind
	}
	if c.Mode == "" {
		return c.Kind
	}
	return c.Mode + " " + c.Kind
}

// valueOrText shows a value, or the text if it is 0 or empty.
func valueOrText[T comparable](value T, text string) any {
	var zero T
	if value == zero {
		return text
	}
	return value
}

// formatAge shows a measured time in milliseconds or larger units.
func formatAge(s api.Seconds) string {
	if s == 0 {
		return emptyCell
	}
	return s.Duration().Round(time.Millisecond).String()
}

// delayedText shows the number of delayed messages, and how many of them have failed.
func delayedText(n *api.Counts) string {
	if n.Retrying == 0 {
		return cellText(n.Delayed)
	}
	return fmt.Sprintf("%d (%d retrying)", n.Delayed, n.Retrying)
}
