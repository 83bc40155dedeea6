package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
	"leat/queries"
)

// pageFlags select messages of a queue.
type pageFlags struct {
	filter     client.MessagesFilter
	routingKey string
}

func addPageFlags(cmd *cobra.Command) *pageFlags {
	p := &pageFlags{}
	flags := cmd.Flags()
	flags.StringVarP(&p.routingKey, "key", "k", "", "only messages with this routing key")
	flags.IntVarP(&p.filter.Limit, "limit", "n", 100, "show at most this many, 1 to 1000")
	flags.StringVar(&p.filter.Cursor, "cursor", "", "continue after the previous page")
	flags.BoolVar(&p.filter.NoPayload, "no-payload", false, "do not show payloads")
	return p
}

func (p *pageFlags) toFilter(cmd *cobra.Command) (client.MessagesFilter, error) {
	if p.filter.Limit < 1 || p.filter.Limit > 1000 {
		return p.filter, usageErrorf(cmd, "--limit must be from 1 to 1000")
	}
	p.filter.RoutingKey = flagIfSet(cmd, "key", &p.routingKey)
	return p.filter, nil
}

// addNextPageHint adds a last line to a table that says how to get the next page.
func addNextPageHint(t *table, cursor string) {
	if cursor != "" {
		t.row("there are more: --cursor " + cursor)
	}
}

func peekCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "peek <channel>",
		Short: "Browse a queue without consuming, or a stream",
	}
	page := addPageFlags(cmd)
	cmd.Flags().StringVar(&page.filter.State, "state", "", "only messages in this state: ready, delayed, inFlight or dead")
	past := addAsOfFlag(cmd)
	from := cmd.Flags().String("from", "", "first message of a stream to show: earliest (the default), an offset, or a time; --key is a pattern then")
	cmd.RunE = c.withBroker(func(c *call) error {
		filter, err := page.toFilter(cmd)
		if err != nil {
			return err
		}
		if *from != "" && past.String() != "" {
			return usageErrorf(cmd, "--as-of is for queues: read a stream --from a time")
		}
		past.apply(c)
		if *from != "" {
			return c.peekStream(*from, page.routingKey, filter)
		}
		err = c.peekQueue(filter)
		if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == domain.ChannelNotFound && past.String() == "" &&
			filter.State == "" && filter.Cursor == "" && !filter.NoPayload {
			if channel, missing := c.broker.Channel(c.ctx(), c.args[0]); missing == nil && channel.Stream != nil {
				return c.peekStream("earliest", page.routingKey, filter)
			}
		}
		return err
	})
	return cmd
}

// peekQueue shows the messages of a queue.
func (c *call) peekQueue(filter client.MessagesFilter) error {
	read := func(cursor string) (api.MessagePage, string, error) {
		filter.Cursor = cursor
		found, err := c.broker.Messages(c.ctx(), c.args[0], filter)
		return found, found.NextCursor, err
	}
	return showPages(c, filter.Cursor, read, func(t *table, found api.MessagePage) {
		queuedMessagesTable(t, found.Messages)
		addNextPageHint(t, found.NextCursor)
	})
}

// queuedMessagesTable lists messages of a queue. If some have failed in another queue, it also says where and why they died.
func queuedMessagesTable(t *table, messages []api.StoredMessage) {
	forwarded := slices.ContainsFunc(messages, failedElsewhere)
	columns := []any{"MESSAGE", "KEY", "PRIORITY", "STATE", "ATTEMPTS", "WHEN", "PAYLOAD"}
	if forwarded {
		columns = append(columns, "DIED IN", "REASON")
	}
	t.startList("messages", columns...)
	for _, m := range messages {
		cells := []any{m.MessageID, terminalSafe(m.RoutingKey), m.Priority, m.State, m.Attempts, stateTimeText(m), payloadPreview(m.Content)}
		if f := m.ForwardedFrom; failedElsewhere(m) {
			cells = append(cells, f.Channel, briefReason(f.Reason, f.Detail, f.ErrorClass))
		} else if forwarded {
			cells = append(cells, emptyCell, emptyCell)
		}
		t.row(cells...)
	}
}

// failedElsewhere reports whether a queue has forwarded a message for another reason than the end of a wait.
func failedElsewhere(m api.StoredMessage) bool {
	f := m.ForwardedFrom
	return f != nil && f.Outcome != queries.ForwardDelayed && (f.Outcome != queries.ForwardRetrying || f.Reason != "expired")
}

// peekStream shows the messages of a stream.
func (c *call) peekStream(from, key string, filter client.MessagesFilter) error {
	if filter.State != "" || filter.Cursor != "" || filter.NoPayload {
		return usageErrorf(c.cmd, "--state, --cursor and --no-payload are for queues, --from is for streams")
	}
	read := func(from string) (api.StreamPage, string, error) {
		found, err := c.broker.ReadStream(c.ctx(), c.args[0], client.StreamFilter{From: from, Key: key, Limit: filter.Limit})
		if err != nil {
			return found, "", err
		}
		c.warnIfTrimmed(c.args[0], from)
		if found.Next >= found.End {
			return found, "", nil
		}
		return found, found.Next.String(), nil
	}
	return showPages(c, from, read, func(t *table, found api.StreamPage) {
		t.startList("messages", "OFFSET", "MESSAGE", "KEY", "PUBLISHED", "PAYLOAD", "HEADERS")
		for _, m := range found.Messages {
			t.row(m.Offset, m.MessageID, terminalSafe(m.RoutingKey), m.PublishedAt, payloadPreview(m.Content), headersText(m.Content))
		}
		if found.Next < found.End {
			t.row("there are more: --from " + found.Next.String())
		}
	})
}

// headersText shows headers as name=value, with the beginning of long values.
func headersText(c api.Content) string {
	var headers map[string]json.RawMessage
	_ = json.Unmarshal(c.Headers, &headers) // the headers are a JSON object or absent, so the error does not matter
	if len(headers) == 0 {
		return emptyCell
	}
	pairs := slices.Sorted(maps.Keys(headers))
	for i, name := range pairs {
		value := string(headers[name])
		_ = json.Unmarshal(headers[name], &value) // a string loses its quotes, and other values stay JSON
		pairs[i] = truncateText(name) + "=" + truncateText(value)
	}
	return strings.Join(pairs, " ")
}

// stateTimeText formats the timestamp relevant to a message's state, such as its due time if delayed, or its lease expiry if in
// flight.
func stateTimeText(m api.StoredMessage) string {
	switch m.State {
	case "delayed":
		if m.Attempts > 0 {
			return "retry due " + cellText(m.DueAt)
		}
		return "due " + cellText(m.DueAt)
	case "inFlight":
		return fmt.Sprintf("with %s until %s", textOrDash(m.Owner), cellText(m.LeaseUntil))
	case "dead":
		return "died " + cellText(m.DiedAt)
	default:
		if failedElsewhere(m) {
			return "failed " + cellText(m.ForwardedFrom.DiedAt)
		}
		return "published " + cellText(m.PublishedAt)
	}
}

// reasonText says why a message failed: the broker's reason, the consumer's reason, and the
// error class.
func reasonText(reason, detail, class string) string {
	text := reason
	if detail != "" {
		if text != "" {
			text += ": "
		}
		text += terminalSafe(detail)
	}
	if class != "" {
		text += " [" + terminalSafe(class) + "]"
	}
	if text == "" {
		return emptyCell
	}
	return text
}

// trailingErrorPattern matches the reasons that end with the line that names the error: the stderr of consume --exec, and Python's
// tracebacks. Other stack traces begin with it.
var trailingErrorPattern = regexp.MustCompile(`(?s)(?:^exit status |Traceback \(most recent call last\)).*\n(\S[^\n]*)\s*$`)

// briefReason returns a message's failure reason, shortened for a table cell. Of a command's stderr or a Python
// traceback, it keeps only the last line.
func briefReason(reason, detail, class string) string {
	if last := trailingErrorPattern.FindStringSubmatch(detail); last != nil {
		detail = "… " + strings.TrimSpace(last[1])
	}
	return truncateText(reasonText(reason, detail, class))
}
