package cli

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/domain"
)

func traceCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "trace <message-id> [proof-file]",
		Short: "Show the history and lineage of a message",
		Long: "Show what happened to a message, to its origin and to every copy, with one event in each line. Copies are\n" +
			"indented, and come after the message that they were made from. A run of lease extensions takes one line;\n" +
			"-o json has each of them. The replication points that a failure keeps from processing it come last.\n\n" +
			"With --flow, draw the messages that led to this one and all that followed from them, each below its cause. A limit\n" +
			"cuts the most distant ones. --scope direct keeps to the message's own ancestors and descendants: use it for a proof,\n" +
			"which discloses the payload of each message.\n\n" +
			"With --flow --wait, first wait until everything that the message has set off is finished: no descendant is ready,\n" +
			"in flight or in backoff, and the points of their streams have passed them. Messages that are delayed on purpose are\n" +
			"not awaited. A dead letter, also one that has moved to an error queue, a stopped point, a parked message or the\n" +
			"timeout ends the command with the exit code 1.\n\n" +
			"With --proof, write these events with inclusion proofs and a signed checkpoint, to a file or to standard output.\n" +
			"leat verify --proof checks them without a broker.",
		Example: `  leat trace 4711
  leat trace 4711 --flow
  leat trace 4711 --flow --wait 30s
  leat trace 4711 --proof > proof.json
  leat trace 4711 --flow --scope direct --proof > proof.json`,
	}
	var cursor string
	var limit int
	cmd.Flags().StringVar(&cursor, "cursor", "", "continue with the messages that an earlier trace has left out")
	cmd.Flags().IntVarP(&limit, "limit", "n", 1000, "show at most this many messages, 1 to 1000")
	flow := cmd.Flags().Bool("flow", false, "follow causes and effects, too")
	scope := cmd.Flags().String("scope", "all", "with --flow: all, ancestors, descendants, or direct for both without other relatives")
	wait := cmd.Flags().Duration("wait", 0, "with --flow: wait up to this long until the message and its descendants are finished")
	ignorePoints := cmd.Flags().Bool("ignore-points", false, "with --wait: leave out the replication points of streams")
	proof := cmd.Flags().Bool("proof", false, "write a proof for leat verify --proof")
	checkpoint := cmd.Flags().String("checkpoint", "", "with --proof: file with an older checkpoint; also prove that the log has only grown since")
	cmd.RunE = c.withBrokerOrArchive(cmd, func(c *call) error {
		id, err := c.messageID()
		switch {
		case err != nil:
			return err
		case *proof && (cursor != "" || cmd.Flags().Changed("limit")):
			return usageErrorf(cmd, "--proof takes neither --cursor nor --limit")
		case cmd.Flags().Changed("scope") && !*flow:
			return usageErrorf(cmd, "--scope needs --flow")
		case cmd.Flags().Changed("wait") && (!*flow || *proof || *wait <= 0):
			return usageErrorf(cmd, "--wait takes a duration such as 30s, and needs --flow without --proof")
		case *ignorePoints && *wait == 0:
			return usageErrorf(cmd, "--ignore-points needs --wait")
		case *proof && *flow:
			return c.writeFlowProof(id, *scope, *checkpoint)
		case *proof:
			return c.writeProof(id, *checkpoint)
		case len(c.args) > 1:
			return usageErrorf(cmd, "%s does not take %q without --proof", cmd.CommandPath(), c.args[1])
		case *checkpoint != "":
			return usageErrorf(cmd, "--checkpoint needs --proof")
		}
		if limit < 1 || limit > 1000 {
			return usageErrorf(cmd, "--limit must be from 1 to 1000")
		}
		if *flow {
			return c.showFlow(id, client.FlowFilter{Scope: *scope, Cursor: cursor, Limit: limit}, client.FlowWaitConfig{Timeout: *wait, IgnorePoints: *ignorePoints})
		}
		family, err := c.broker.Lineage(c.ctx(), id, cursor, limit)
		if err != nil {
			return err
		}
		incomplete := c.fetchFullHistories(&family)
		return cmp.Or(c.show(family, func(t *table) { lineageTable(t, family) }), incomplete)
	})
	return cmd
}

// fetchFullHistories fetches the remaining events of each message whose history was truncated in the lineage response.
// After an error, the incomplete messages keep their pagination cursors.
func (c *call) fetchFullHistories(family *api.Lineage) error {
	for i := range family.Messages {
		if m := &family.Messages[i]; m.NextEvents != "" {
			if err := c.fetchFullHistory(m); err != nil {
				return fmt.Errorf("read the history of message %d: %w", m.MessageID, err)
			}
		}
	}
	// The lineage stays marked as truncated if copies are still missing, or if its root is not the original message.
	family.Truncated = family.Truncated && slices.ContainsFunc(family.Messages, func(m api.LineageMessage) bool {
		return m.NextCopies != "" || m.Depth == 0 && m.ParentMessageID != 0
	})
	return nil
}

func (c *call) fetchFullHistory(m *api.LineageMessage) error {
	if m.State == "" {
		message, err := c.broker.Message(c.ctx(), m.MessageID)
		if err != nil {
			return err
		}
		m.State = message.State
	}
	history, err := c.broker.History(c.ctx(), m.MessageID)
	if err != nil {
		return err
	}
	for _, e := range history {
		// Clear the fields that the events of a lineage response also omit.
		e.Content = api.Content{}
		e.Messages = nil
		e.Ranges = nil
		e.Origins = nil
		m.Events = append(m.Events, e)
	}
	// Merge the fetched events with those of the lineage response instead of replacing them, because only the latter
	// include queue pauses.
	slices.SortStableFunc(m.Events, func(a, b api.Event) int { return cmp.Compare(a.Position, b.Position) })
	m.Events = slices.CompactFunc(m.Events, func(a, b api.Event) bool { return a.Position == b.Position })
	m.NextEvents = ""
	return nil
}

// isRepeatedExtension reports whether two events extend a lease for the same consumer.
func isRepeatedExtension(a, b api.Event) bool {
	return a.Kind == string(eventstore.MessageExtended) && b.Kind == a.Kind && b.Actor == a.Actor
}

func lineageTable(t *table, family api.Lineage) {
	t.row("MESSAGE", "TIME", "EVENT", "CHANNEL", "CLIENT", "REASON")
	for _, m := range family.Messages {
		name := strings.Repeat("  ", m.Depth) + m.MessageID.String()
		run := 0
		for i, e := range m.Events {
			run++
			if i+1 < len(m.Events) && isRepeatedExtension(e, m.Events[i+1]) {
				continue
			}
			text := describeEvent(m, e)
			if run > 1 {
				text = fmt.Sprintf("lease extended %d times, until %s", run, cellText(e.DueAt))
			}
			t.row(name, e.At, text, eventLocation(m, e), textOrDash(e.Actor), reasonInTrace(m, e))
			run = 0
		}
		if m.State == "deleted" && m.NextEvents == "" { // a channel's deletion is not among a message's events, so add a final row for it
			t.row(name, emptyCell, "gone with its channel", m.Channel, emptyCell, emptyCell)
		}
	}
	for _, m := range family.Messages {
		if family.Truncated && m.Depth == 0 && m.ParentMessageID != 0 {
			t.row(fmt.Sprintf("the lineage begins earlier: leat trace %d", m.ParentMessageID))
		}
		if m.NextEvents != "" {
			t.row(fmt.Sprintf("there are more events: leat log --message %d --cursor %s", m.MessageID, m.NextEvents))
		}
		if m.NextCopies != "" {
			t.row(fmt.Sprintf("there are more copies: leat trace %d --cursor %s", m.MessageID, m.NextCopies))
		}
	}
	missingRows(t, family.Missing, "events and copies in them are not shown")
	foreignCausesRow(t, family.OriginMessageID, family.ForeignCauses)
	for _, step := range family.PointFailures {
		t.row(fmt.Sprintf("point %s of %s has not processed message %d: %s", step.Point, step.Channel, step.MessageID, terminalSafe(step.Error)))
	}
	for _, m := range family.Messages {
		lastStackTraceRows(t, m)
	}
}

// lastStackTraceRows shows the latest stack that a consumer has sent for a message. JSON output has those of all attempts.
func lastStackTraceRows(t *table, m api.LineageMessage) {
	for _, e := range slices.Backward(m.Events) {
		if data, _ := dataOf(e); data.Stack != "" {
			t.row("")
			t.row(fmt.Sprintf("stack of message %d at %s:", m.MessageID, cellText(e.At)))
			for line := range strings.Lines(data.Stack) {
				t.row("  " + sanitizeStackLine(line))
			}
			return
		}
	}
}

// sanitizeStackLine keeps a line's indentation, and replaces what would control the terminal or the table.
func sanitizeStackLine(line string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return unicode.ReplacementChar
		}
		return r
	}, strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", "    "))
}

// eventLocation returns the channel of an event. For the event that made the message, it adds the
// routing key.
func eventLocation(m api.LineageMessage, e api.Event) string {
	begins := e.Kind == string(eventstore.MessagePublished) || e.Kind == string(eventstore.MessageCopied)
	if begins && m.RoutingKey != "" {
		return m.Channel + ", key " + terminalSafe(m.RoutingKey)
	}
	return m.Channel
}

// messageID parses the first argument: a message id, or a receipt, which has one.
func (c *call) messageID() (domain.MessageID, error) {
	id, err := parseMessageID(c.args[0])
	if err != nil {
		return 0, &usageError{c.cmd, err}
	}
	return id, nil
}

func parseMessageID(text string) (domain.MessageID, error) {
	if receipt, err := domain.ParseReceipt(text); err == nil {
		return receipt.Message, nil
	}
	return domain.ParseMessageID(text)
}

// describeEvent describes an event of a message.
func describeEvent(m api.LineageMessage, e api.Event) string {
	switch domain.Kind(e.Kind) {
	case eventstore.MessagePublished:
		if m.ParentMessageID != 0 {
			return fmt.Sprintf("published as correction of %d%s", m.ParentMessageID, dueAndExpiryText(e))
		}
		if data, _ := dataOf(e); data.CalledAt != nil {
			return "published, in an outbox since " + cellText(data.CalledAt) + dueAndExpiryText(e)
		}
		return "published" + dueAndExpiryText(e)
	case eventstore.MessageCopied:
		if m.Returned != nil && m.Cause == "redrive" {
			return fmt.Sprintf("%s, as a copy of %d%s", returnedFromText(m.Returned), m.ParentMessageID, dueAndExpiryText(e))
		}
		return fmt.Sprintf("%s %d%s", copyReason(m.Cause), m.ParentMessageID, dueAndExpiryText(e))
	case eventstore.MessageAltered:
		if data, _ := dataOf(e); data.Snoozed {
			return "snoozed until " + cellText(e.DueAt)
		} else if data.Kept {
			return "still due " + cellText(e.DueAt)
		} else if data.Retry {
			return "retry brought forward"
		}
		return fmt.Sprintf("altered%s, priority %d", dueAndExpiryText(e), *cmp.Or(e.Priority, new(0)))
	case eventstore.MessageDelivered:
		return "delivered until " + cellText(e.DueAt)
	case eventstore.MessageExtended:
		return "lease extended until " + cellText(e.DueAt)
	case eventstore.MessageRetried:
		return "failed, due again " + cellText(e.DueAt)
	case eventstore.MessageLeaseExpired:
		return "lease expired, due again " + cellText(e.DueAt)
	case eventstore.MessageDeadLettered:
		return "dead-lettered"
	case eventstore.MessageRouted:
		return routeCauseText(m, e)
	case eventstore.MessageRecovered:
		return recoveredText(e) + dueAndExpiryText(e)
	case eventstore.MessageRedriven:
		return redrivenText(m, e)
	case eventstore.ChannelAltered:
		if data, _ := dataOf(e); data.Paused == "" {
			return "queue resumed"
		}
		return "queue paused"
	case eventstore.CircuitOpened:
		return "opened the circuit of its key"
	case eventstore.CircuitHalfOpened:
		return "probes the circuit of its key"
	case eventstore.CircuitClosed:
		return "closed the circuit of its key"
	default:
		return shortKind(e.Kind)
	}
}

// redrivenText describes the event with which a message has left for another channel.
func redrivenText(m api.LineageMessage, e api.Event) string {
	switch data, _ := dataOf(e); {
	case data.Correction != 0:
		return fmt.Sprintf("replaced by correction %d", data.Correction)
	case m.Forwarded != nil:
		return forwardedText(m.Forwarded)
	case m.Returned != nil && m.Cause != "redrive":
		return returnedToText(m.Returned)
	default:
		to, _ := data.To.(string)
		return "redriven to " + terminalSafe(cmp.Or(to, hiddenChannel)) + dueAndExpiryText(e)
	}
}

// dueAndExpiryText says when a message is due and when it expires.
func dueAndExpiryText(e api.Event) (text string) {
	if e.DueAt != nil {
		text += ", due " + cellText(e.DueAt)
	}
	if e.ExpiresAt != nil {
		text += ", expires " + cellText(e.ExpiresAt)
	}
	return text
}

// copyReason says why a copy was made.
func copyReason(cause string) string {
	switch cause {
	case "deadLetter":
		return "copied from dead letter"
	case "redrive":
		return "redriven from"
	case "republish":
		return "republished from"
	default:
		return "copied from"
	}
}

// eventData has the fields of event data that this command uses.
type eventData struct {
	Reason, Detail, ErrorClass     string
	Stack                          string
	Cause                          string
	To                             any // a channel, or a list of positions
	Admitted, Snoozed, Kept, Retry bool
	Correction                     domain.MessageID
	Paused                         string     // why a queue was paused
	CalledAt                       *time.Time // when the message was published to an outbox
}

// dataOf parses the data of an event. ok is false if a later version has written it in
// another form.
func dataOf(e api.Event) (data eventData, ok bool) {
	return data, len(e.Data) == 0 || json.Unmarshal(e.Data, &data) == nil
}

func routeCauseText(m api.LineageMessage, e api.Event) string {
	data, _ := dataOf(e)
	switch data.Cause {
	case "dead_letter":
		if m.State == "streamed" || m.State == "trimmed" {
			return "parked by a replication point"
		}
		return "copied to the dead-letter channel of its queue"
	case "redrive":
		if m.Returned != nil && m.Cause != "redrive" {
			return "copied to the queue to which it was returned"
		}
		return "copied to the channel of its recovery"
	case "republish":
		return "published again"
	default:
		return "routed along links"
	}
}

func recoveredText(e api.Event) string {
	data, _ := dataOf(e)
	if data.Admitted {
		return "recovered, while its circuit is not closed"
	}
	return "recovered"
}

// reasonInTrace is eventReason, but repeats why a message has failed in the line that says where it went.
func reasonInTrace(m api.LineageMessage, e api.Event) string {
	if m.Forwarded != nil && e.Kind == string(eventstore.MessageRedriven) {
		return cmp.Or(forwardedReason(m.Forwarded), emptyCell)
	}
	return eventReason(e)
}

// eventReason says why an event happened.
func eventReason(e api.Event) string {
	data, ok := dataOf(e)
	if !ok {
		return terminalSafe(string(e.Data)) // show raw data if it is from a newer release or describes several messages
	}
	return reasonText(data.Reason, cmp.Or(data.Detail, data.Paused), data.ErrorClass)
}

func messageCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "message <message-id>",
		Short: "Show a message and its present state",
	}
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		id, err := c.messageID()
		if err != nil {
			return err
		}
		message, err := c.broker.Message(c.ctx(), id)
		if err != nil {
			return err
		}
		return c.show(message, func(t *table) { messageTable(t, message) })
	})
	return cmd
}

func stateText(state string, cancelled bool) string {
	if cancelled {
		return state + " (cancelled)"
	}
	return state
}

func messageTable(t *table, m api.StoredMessage) {
	t.row("message", m.MessageID)
	t.row("origin", m.OriginMessageID)
	if len(m.CausedBy) > 0 {
		t.row("caused by", idList(m.CausedBy))
	}
	t.row("channel", m.Channel)
	t.row("routing key", terminalSafe(m.RoutingKey))
	t.row("priority", m.Priority)
	t.row("state", stateText(m.State, m.Cancelled))
	t.row("attempts", m.Attempts)
	t.row("published at", m.PublishedAt)
	t.row("due at", m.DueAt)
	t.row("expires at", m.ExpiresAt)
	if m.LeaseUntil != nil {
		t.row("receipt", fmt.Sprintf("%d:%d", m.Delivery, m.MessageID))
		t.row("in flight", fmt.Sprintf("with %s until %s", textOrDash(m.Owner), cellText(m.LeaseUntil)))
	}
	if m.DiedAt != nil {
		t.row("died at", m.DiedAt)
		t.row("reason", reasonText(m.Reason, m.Detail, m.ErrorClass))
	}
	if f := m.ForwardedFrom; f != nil {
		t.row("forwarded from", fmt.Sprintf("%s, message %d: %s", f.Channel, f.MessageID, reasonText(f.Reason, f.Detail, f.ErrorClass)))
	}
	if m.DeadKind != "" {
		t.row("kind", m.DeadKind)
	}
	t.row("content type", textOrDash(m.ContentType))
	t.row("headers", textOrDash(string(m.Headers)))
	t.row("payload", payloadPreview(m.Content))
}
