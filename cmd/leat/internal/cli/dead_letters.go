package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

func deadLettersCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "dead-letters", Short: "Inspect, redrive and purge dead-letter queues"}
	cmd.AddCommand(deadLettersCountCommand(c), deadLettersListCommand(c), deadLettersRecoverCommand(c), deadLettersReturnCommand(c),
		deadLettersCorrectCommand(c), deadLettersPurgeCommand(c))
	return cmd
}

// deadLetterFlags are the filters on dead letters.
type deadLetterFlags struct {
	reason, consumerReason, errorClass string
	before, after                      timeFlag
}

func (f *deadLetterFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.reason, "reason", "", "only dead letters with this reason: "+strings.Join(eventstore.DeathReasons(), ", "))
	flags.StringVar(&f.consumerReason, "detail", "", "only dead letters whose last consumer gave this reason, or one of the group that count shows so; empty: it gave none")
	flags.StringVar(&f.errorClass, "error-class", "", "only dead letters whose last consumer gave this error class; empty: it gave none")
	flags.Var(&f.after, "after", "only messages dead-lettered at this time or later, or at most this long ago")
	flags.Var(&f.before, "before", "only messages dead-lettered before this time, or longer ago")
}

// toFilter adds the flags to a filter that already has the routing key and paging options.
func (f *deadLetterFlags) toFilter(cmd *cobra.Command, filter client.MessagesFilter) client.DeadLettersFilter {
	filter.Reason = f.reason
	return client.DeadLettersFilter{
		MessagesFilter: filter, Detail: flagIfSet(cmd, "detail", &f.consumerReason), ErrorClass: flagIfSet(cmd, "error-class", &f.errorClass),
		DiedAfter: f.after.Time, DiedBefore: f.before.Time,
	}
}

func deadLettersCountCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "count [queue]",
		Short: "Count dead letters by queue and reason, the largest groups first",
		Long: "Count dead letters by queue and reason, the largest groups first. A * or <*any> stands for a value that differs from message\n" +
			"to message, such as an order number. Give a group's text to --detail to list, recover or purge it alone.\n" +
			"--like prints these commands for the group of one dead letter.",
		Example: "  leat dead-letters count webhooks\n  leat dead-letters count --like 4711",
	}
	flags := cmd.Flags()
	key := flags.StringP("key", "k", "", "only dead letters with this routing key")
	limit := flags.IntP("limit", "n", 100, "show at most this many groups, 1 to 1000")
	cursor := flags.String("cursor", "", "continue after the previous page")
	byKey := flags.Bool("by-key", false, "also group by routing key")
	byClass := flags.Bool("by-class", false, "group by error class, whatever the detail")
	byCause := flags.Bool("by-cause", false, "divide the groups by values that repeat, such as status codes (default true for a table)")
	var like messageIDsFlag
	flags.Var(&like, "like", "only the group of this dead letter, with the commands that select it")
	var dead deadLetterFlags
	dead.register(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		if *byKey && *byClass {
			return usageErrorf(cmd, "--by-key and --by-class exclude each other")
		}
		if (*byCause || len(like) > 0) && (*byKey || *byClass) {
			return usageErrorf(cmd, "--by-cause and --like do not go with --by-key or --by-class")
		}
		if len(like) > 1 {
			return usageErrorf(cmd, "--like takes one message id")
		}
		if len(like) > 0 && slices.ContainsFunc([]string{"key", "reason", "detail", "error-class", "before", "after"}, flags.Changed) {
			return usageErrorf(cmd, "--like does not go with other filters")
		}
		if *limit < 1 || *limit > 1000 {
			return usageErrorf(cmd, "--limit must be from 1 to 1000")
		}
		filter := client.DeadLetterGroupsFilter{ByKey: *byKey, ByClass: *byClass}
		filter.DeadLettersFilter = dead.toFilter(cmd, client.MessagesFilter{RoutingKey: flagIfSet(cmd, "key", key), Cursor: *cursor, Limit: *limit})
		if len(c.args) > 0 {
			filter.Queue = c.args[0]
		}
		if len(like) > 0 {
			filter.Like = like[0]
		}
		byDefault := !flags.Changed("by-cause") && (!c.machineReadable || len(like) > 0)
		filter.ByCause = *byCause || byDefault
		found, err := c.broker.DeadLetterGroups(c.ctx(), filter)
		if err != nil {
			return err
		}
		err = c.show(found, func(t *table) {
			deadLetterGroupRows(t, &found)
			if len(like) > 0 && len(found.Groups) > 0 {
				groupCommandRows(t, &found.Groups[0])
			}
		})
		c.noteErrorQueues(found.ErrorQueues)
		return err
	})
	return cmd
}

func deadLetterGroupRows(t *table, found *api.DeadLetterGroups) {
	t.startList("dead letters", "QUEUE", "MESSAGES", "KEY", "LAST DIED AT", "LAST MESSAGE", "REASON")
	for _, g := range found.Groups {
		key := emptyCell
		if g.RoutingKey != nil {
			key = terminalSafe(*g.RoutingKey)
		}
		reason := briefReason(g.Reason, g.Detail, g.ErrorClass)
		if g.PartOf != "" { // the causes of a group may differ only at the end
			reason = reasonText(g.Reason, g.Detail, g.ErrorClass)
		}
		t.row(g.Channel, g.Messages, key, g.LastAt, g.LastMessageID, reason)
	}
	if !found.Complete {
		t.row(fmt.Sprintf("there are more: only %d dead letters were counted", found.Messages))
	}
	addNextPageHint(t, found.NextCursor)
}

// groupCommandRows shows the commands that select exactly one group.
func groupCommandRows(t *table, g *api.DeadLetterGroup) {
	t.row("")
	for _, verb := range []string{"list", "recover", "purge"} {
		t.row(literal.ShellCommand("leat dead-letters "+verb, []string{g.Channel}, "--reason", g.Reason, "--error-class", g.ErrorClass, "--detail", g.Detail))
	}
}

func deadLettersListCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list <queue>",
		Short: "List the dead letters of a queue, with their reasons",
	}
	page := addPageFlags(cmd)
	var dead deadLetterFlags
	dead.register(cmd)
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		filter, err := page.toFilter(cmd)
		if err != nil {
			return err
		}
		read := func(cursor string) (api.DeadLetterPage, string, error) {
			filter.Cursor = cursor
			found, err := c.broker.DeadLetters(c.ctx(), c.args[0], dead.toFilter(cmd, filter))
			return found, found.NextCursor, err
		}
		var shown *api.DeadLetterPage // as a table
		explain := filter.Cursor == "" && !cmd.Flags().Changed("as-of")
		err = showPages(c, filter.Cursor, read, func(t *table, found api.DeadLetterPage) {
			deadLettersTable(t, found.DeadLetters)
			addNextPageHint(t, found.NextCursor)
			shown = &found
		})
		if explain && shown != nil && len(shown.DeadLetters) == 0 {
			c.explainEmptyList(shown.ErrorQueues)
		}
		return err
	})
	return cmd
}

// deadLettersTable lists dead letters. Those of a FIFO queue also have a kind, and the times that they keep.
func deadLettersTable(t *table, letters []api.StoredMessage) {
	columns := []any{"MESSAGE", "KEY", "ATTEMPTS", "DIED AT", "REASON", "PAYLOAD"}
	const kindColumn = 4
	withKinds := slices.ContainsFunc(letters, func(m api.StoredMessage) bool { return m.DeadKind != "" })
	if withKinds {
		columns = slices.Insert(columns, kindColumn, "KIND")
	}
	t.startList("dead letters", columns...)
	for _, m := range letters {
		cells := []any{m.MessageID, terminalSafe(m.RoutingKey), m.Attempts, m.DiedAt, briefReason(m.Reason, m.Detail, m.ErrorClass), payloadPreview(m.Content)}
		if withKinds {
			cells = slices.Insert(cells, kindColumn, any(deadKindText(m)))
		}
		t.row(cells...)
	}
}

func deadKindText(m api.StoredMessage) string {
	text := m.DeadKind
	if m.DueAt != nil {
		text += ", due " + cellText(m.DueAt)
	}
	if m.ExpiresAt != nil {
		text += ", TTL until " + cellText(m.ExpiresAt)
	}
	return text
}

// messageIDsFlag is a flag with a list of message ids.
type messageIDsFlag []domain.MessageID

// String is "" without a value, so that --help shows no default.
func (m *messageIDsFlag) String() string {
	texts := make([]string, len(*m))
	for i, id := range *m {
		texts[i] = id.String()
	}
	return strings.Join(texts, ",")
}

// Set adds message ids to the list.
func (m *messageIDsFlag) Set(text string) error {
	for word := range strings.SplitSeq(text, ",") {
		id, err := domain.ParseMessageID(strings.TrimSpace(word))
		if err != nil {
			return err
		}
		*m = append(*m, id)
	}
	return nil
}

// Type is the name of the value in --help.
func (m *messageIDsFlag) Type() string { return "message-id" }

const someRefusedExitHelp = "\nExit code 5: some of the ids were refused; the command has processed the others."

const someLeftExitHelp = "\nExit code 5: some of the ids were refused, or some messages stay because a queue that evicts has no room for them."

func deadLettersRecoverCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "recover <queue>",
		Short: "Recover dead letters to their queue, or redrive them to another channel",
		Long: "Recover dead letters into their queue, with the same ids and before all newer messages of their\n" +
			"routing key. With --to, they become new messages of another channel. Dead letters that you select by\n" +
			"a filter or by --all stay dead letters while the circuit of their key is not closed, unless you pass\n" +
			"--close-circuits. If you interrupt the command, recovered messages stay recovered, and you can run it again." + someLeftExitHelp +
			"\nWith --to, it also means that some stay because the queue that has forwarded them has kept them too." +
			"\nWith --close-circuits, it also means that a circuit stays open, because its key would end on an older message.",
		Example: "  leat dead-letters recover orders --id 4711\n" +
			"  leat dead-letters recover orders --reason retries_exhausted --after 2h\n" +
			"  leat dead-letters recover orders --all --ttl 1h",
	}
	choice := addDeadLetterSelectionFlags(cmd)
	ttl := cmd.Flags().Duration("ttl", 0, "time from now after which the messages expire (default: what the queue says)")
	to := cmd.Flags().String("to", "", "redrive to this channel instead of the queue")
	overtake := cmd.Flags().Bool("overtake", false, "with --id: let a message pass earlier dead letters of its key, which its circuit may deliver after it")
	closes := cmd.Flags().Bool("close-circuits", false, "close the circuits that block them, which recovers all failed and held messages of their keys")
	renewTTL := cmd.Flags().Bool("renew-ttl", false, "with --close-circuits: give held messages the queue's TTL anew, or none, so that they do not expire now")
	letExpire := cmd.Flags().Bool("let-expire", false, "with --close-circuits: close even if the newest message of a key expires while an older one is delivered")
	dryRun := cmd.Flags().Bool("dry-run", false, "only count what would be recovered if it found a route and room, and change nothing")
	cmd.RunE = c.withBroker(func(c *call) error {
		ids, filter, err := choice.toSelection(cmd)
		if err != nil {
			return err
		}
		if *ttl < 0 {
			return usageErrorf(cmd, "--ttl must not be negative")
		}
		if *closes && len(idBatches(ids)) > 1 { // the first request would recover the messages of the later ones
			return usageErrorf(cmd, "--close-circuits takes at most %d ids: select by --key or another filter", commands.MaxMessageIDs)
		}
		result, err := c.recoverDeadLetters(api.RecoverRequest{
			IDs: ids, Filter: filter, All: choice.all, TTL: api.Duration(*ttl), To: flagIfSet(cmd, "to", to), Overtake: *overtake,
			CloseCircuits: *closes, RenewTTL: *renewTTL, LetExpire: *letExpire, DryRun: *dryRun,
		})
		if err != nil {
			return err
		}
		foundNone := result.Recovered+result.Remaining+result.CircuitOpen+result.Closed+result.WouldExpire == 0 && ids == nil
		err = c.show(result, func(t *table) {
			dryRunRow(t, *dryRun)
			text := recoverySummary(&result)
			if foundNone {
				text += ": " + c.whyNoDeadLetter()
			}
			t.row(text)
			if result.WouldExpire > 0 {
				t.row(wouldExpireText(result.WouldExpire))
			} else if result.CircuitOpen > 0 {
				t.row(circuitAdvice(c.args[0], flagIfSet(cmd, "key", &choice.routingKey), *to == ""))
			}
			failedMessageRows(t, result.Failed)
			c.forwardedToRows(t, result.ErrorQueues)
		})
		if foundNone && len(result.ErrorQueues) == 0 && !c.machineReadable { // the queue may be an error queue itself
			c.noteErrorQueues(c.fetchErrorQueuesForHint())
		}
		if err == nil && result.QueueFull+result.Kept+result.WouldExpire > 0 {
			return errSomeUnchanged
		}
		return errorIfAnyFailed(err, result.Failed)
	})
	return cmd
}

// dryRunRow says that the following rows are only a forecast.
func dryRunRow(t *table, dryRun bool) {
	if dryRun {
		t.row("dry run: nothing has changed. The result would be:")
	}
}

// recoverySummary counts the recovered messages, and the others by the reason why they stay.
func recoverySummary(result *api.RecoverResult) string {
	text := fmt.Sprintf("%d recovered", result.Recovered)
	if result.Closed > 0 {
		text += fmt.Sprintf(", %d of them by closing %s", result.ByClosing, pluralize(result.Closed, "circuit"))
	}
	if result.Expired > 0 {
		text += fmt.Sprintf(", %d expired behind their circuits", result.Expired)
	}
	if result.CircuitOpen > 0 {
		text += fmt.Sprintf(", %d left because their circuits are not closed", result.CircuitOpen)
	}
	if result.QueueFull > 0 {
		text += fmt.Sprintf(", %d left because a full queue would evict messages (queue_full): try again when consumers have made room", result.QueueFull)
	}
	if result.Kept > 0 {
		text += fmt.Sprintf(", %d left because the queue that has forwarded them has kept them too (kept): recover them there", result.Kept)
	}
	if others := result.Remaining - result.CircuitOpen - result.QueueFull - result.Kept; others > 0 {
		text += fmt.Sprintf(", %d left", others)
	}
	return text
}

func (c *call) recoverDeadLetters(request api.RecoverRequest) (api.RecoverResult, error) {
	total := api.RecoverResult{Failed: []api.FailedMessage{}}
	err := batchedCommand[api.RecoverResult]{
		name: "recover", pastTense: "recovered",
		send: func(ids []domain.MessageID, progress func(api.RecoverResult)) (api.RecoverResult, error) {
			request.IDs = ids
			return c.broker.Recover(c.ctx(), c.args[0], request, progress)
		},
		done: func(r api.RecoverResult) int64 { return r.Recovered },
		add: func(total *api.RecoverResult, r api.RecoverResult) {
			r.Recovered += total.Recovered
			r.Failed = append(total.Failed, r.Failed...)
			r.Warning = cmp.Or(total.Warning, r.Warning)
			if r.Recovered > 0 {
				r.ErrorQueues = nil
			}
			*total = r
		},
	}.run(request.IDs, &total)
	return total, err
}

// circuitAdvice explains that open circuits block the recovery of dead letters, and how to proceed. key is nil if it is
// not known.
func circuitAdvice(queue string, key *string, intoQueue bool) string {
	text := "In a FIFO queue, a dead letter opens the circuit of its routing key, so that no message overtakes it.\n"
	if key == nil {
		key = new("KEY")
		text += "List the keys: leat circuit list --queue=" + literal.ShellWord(queue) + "\n"
	}
	if !intoQueue {
		return text + "To redrive them too, and then close their circuits, add --close-circuits."
	}
	return text + resumeAdvice(queue, *key)
}

func deadLettersPurgeCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "purge <queue>",
		Short: "Purge the dead letters of a queue; the log keeps them",
		Long:  "Purge the dead letters of a queue; the log keeps them. The command asks first. Without a terminal it needs --yes." + someRefusedExitHelp,
	}
	choice := addDeadLetterSelectionFlags(cmd)
	rejectRepeatedOrEmpty(cmd, "key")
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask before removing them")
	cmd.RunE = c.withBroker(func(c *call) error {
		ids, filter, err := choice.toSelection(cmd)
		if err != nil {
			return err
		}
		request := api.PurgeDeadLettersRequest{IDs: ids, Filter: filter, All: choice.all}
		if selectsNothing := ids != nil && len(ids) == 0; !*yes && !selectsNothing {
			if err := c.confirmDeadLetterPurge(&request); err != nil {
				return err
			}
		}
		result, err := c.purgeDeadLetters(request)
		if err != nil {
			return err
		}
		err = c.show(result, func(t *table) {
			text := fmt.Sprintf("%d removed", result.Purged)
			if result.Remaining > 0 {
				text += fmt.Sprintf(", %d left because other transactions hold them: run the command again", result.Remaining)
			} else if result.Purged == 0 && ids == nil {
				text += ": " + c.whyNoDeadLetter()
			}
			t.row(text)
			failedMessageRows(t, result.Failed)
		})
		return errorIfAnyFailed(err, result.Failed)
	})
	return cmd
}

func (c *call) purgeDeadLetters(request api.PurgeDeadLettersRequest) (api.PurgeDeadLettersResult, error) {
	total := api.PurgeDeadLettersResult{Failed: []api.FailedMessage{}}
	err := batchedCommand[api.PurgeDeadLettersResult]{
		name: "purge", pastTense: "removed",
		send: func(ids []domain.MessageID, progress func(api.PurgeDeadLettersResult)) (api.PurgeDeadLettersResult, error) {
			request.IDs = ids
			return c.broker.PurgeDeadLetters(c.ctx(), c.args[0], request, progress)
		},
		done: func(r api.PurgeDeadLettersResult) int64 { return r.Purged },
		add: func(total *api.PurgeDeadLettersResult, r api.PurgeDeadLettersResult) {
			r.Purged += total.Purged
			r.Failed = append(total.Failed, r.Failed...)
			*total = r
		},
	}.run(request.IDs, &total)
	return total, err
}

// withProcessedCount wraps err with the number of messages that were processed before the failure or interruption.
func withProcessedCount(err error, n int64, verb string) error {
	err = withInterruptionNote(err, pluralize(n, "message")+" "+verb, batchInFlight, "run the command again for the others")
	if n == 0 {
		return err
	}
	return fmt.Errorf("%d %s before: %w", n, verb, err)
}

func failedMessageRows(t *table, failed []api.FailedMessage) {
	for _, f := range failed {
		t.row(f.ID, f.Code, f.Detail)
	}
}

func errorIfAnyFailed(err error, failed []api.FailedMessage) error {
	if err == nil && len(failed) > 0 {
		return errSomeUnchanged
	}
	return err
}
