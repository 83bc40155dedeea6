package cli

import (
	"cmp"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore"
)

func findCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "find [channels]",
		Short: "Find messages by any text, or by their payload, headers, dedupId or routing key",
		Long: "Find messages, the newest first, and show what became of them. The messages were published to the channels, or\n" +
			"copied there; the argument is a pattern, such as orders.#, where * is one word and # any number of words.\n" +
			"A search by --key or --dedup-id uses an index, and covers the whole log. Any other scans the log, and goes\n" +
			"back a day unless you give --since or --from. leat trace shows a message's history.\n" +
			"Exit code 4: no message was found.",
		Example: `  leat find --key order-4711
  leat find --text 4711
  leat find --payload order.id=4711
  leat find 'orders.#' --header customer=42 --since 720h`,
	}
	request := api.FindRequest{}
	var (
		headers, payload keyValueFlag
		since, until     timeFlag
		from, to         int64
	)
	flags := cmd.Flags()
	flags.StringVarP(&request.Text, "text", "t", "", "words that the message has anywhere: in its id, channel, routing key, dedupId, headers or payload")
	flags.VarP(&payload, "payload", "p", "text in the JSON payload, as path=text: order.id=4711 finds {\"order\":{\"id\":4711}} (repeatable)")
	flags.VarP(&headers, "header", "H", "header, as name=text (repeatable)")
	flags.StringVar(&request.DedupID, "dedup-id", "", "dedupId of the message")
	key := flags.StringP("key", "k", "", "routing key")
	flags.Var(&since, "since", "only messages that came to their channel at this time or later, or at most this long ago (default 24h; no limit with --key or --dedup-id)")
	flags.Var(&until, "until", "only messages that came before this time, or longer ago")
	flags.Int64Var(&from, "from", 0, "first position of the log to search")
	flags.Int64Var(&to, "to", 0, "last position of the log to search")
	flags.Int64Var((*int64)(&request.BeforeID), "before-id", 0, "with --to: continue a search that reached its limit within a batch of copies")
	flags.BoolVar(&request.AcrossGaps, "across-gaps", false, "with --since or --from: search on where positions are missing from the log")
	flags.IntVarP(&request.Limit, "limit", "n", 20, "show at most this many messages, 1 to 1000")
	cmd.RunE = c.withBrokerOrArchive(cmd, func(c *call) error {
		if err := checkPositive(cmd, "from", "to", "before-id", "limit"); err != nil {
			return err
		}
		if len(c.args) > 0 {
			request.Channels = c.args[0]
		}
		request.RoutingKey, request.Headers, request.Payload = flagIfSet(cmd, "key", key), headers, payload
		request.Since, request.Until = flagIfSet(cmd, "since", &since.Time), flagIfSet(cmd, "until", &until.Time)
		request.From, request.To = eventstore.Position(from), eventstore.Position(to)
		return c.find(request)
	})
	return cmd
}

// find shows each message as soon as it is found, because a search may take long.
func (c *call) find(request api.FindRequest) error {
	show, hide := showProgressBar("searching")
	var failed error // error from writing the output
	found, err := c.broker.Find(c.ctx(), request, func(f api.Found) {
		hide()
		for _, m := range f.Messages {
			if !c.machineReadable && failed == nil {
				_, failed = io.WriteString(c.out, foundMessageText(m))
			}
		}
		if !f.Complete {
			show(int64(f.To-f.Searched), int64(f.To-f.From))
		}
	})
	hide()
	if err != nil || failed != nil {
		return cmp.Or(err, failed)
	}
	if c.machineReadable {
		err = c.show(found, nil)
	} else {
		err = c.show(found, func(t *table) {
			t.row(searchedRangeText(found))
			missingRows(t, found.Missing, "their messages cannot be found")
		})
	}
	if err == nil && len(found.Messages) == 0 {
		err = errNoMessageFound
	}
	return err
}

// missingRows names the gaps of the log that may have changed a result.
func missingRows(t *table, gaps [][2]eventstore.Position, consequence string) {
	for _, gap := range gaps {
		t.row(fmt.Sprintf("positions %d to %d are missing from the log: %s", gap[0], gap[1], consequence))
	}
}

func foundMessageText(m api.StoredMessage) string {
	text := fmt.Sprintf("%d  %s  %s", m.MessageID, cellText(m.PublishedAt), m.Channel)
	if m.RoutingKey != "" {
		text += ", key " + terminalSafe(m.RoutingKey)
	}
	text += "  " + stateText(m.State, m.Cancelled)
	switch {
	case m.LeaseUntil != nil:
		text += fmt.Sprintf(" with %s until %s", textOrDash(m.Owner), cellText(m.LeaseUntil))
	case m.DiedAt != nil:
		text += ": " + reasonText(m.Reason, m.Detail, m.ErrorClass)
	case m.DueAt != nil:
		text += " until " + cellText(m.DueAt)
	}
	if m.Excerpt != "" {
		text += "  " + terminalSafe(m.Excerpt)
	}
	return text + "\n"
}

// searchedRangeText says which part of the log was searched, and how to continue the search.
func searchedRangeText(f api.Found) string {
	if f.From > f.To {
		return "the log has no events of that time"
	}
	text := fmt.Sprintf("searched positions %d to %d", f.Searched, f.To)
	switch {
	case f.BeforeID > 0:
		return text + fmt.Sprintf("; --to %d --before-id %d searches on", f.Searched-1, f.BeforeID)
	case !f.Complete:
		return text + fmt.Sprintf("; --to %d searches on", f.Searched-1)
	case f.Since != nil:
		return text + fmt.Sprintf(", since %s; --since searches more", cellText(*f.Since))
	default:
		return text
	}
}
