package cli

import (
	"cmp"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
)

func findCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "find [channels]",
		Short: "Find messages by any text, or by their payload, headers, dedupId or routing key",
		Long: "Find messages, the newest first, and show what became of them. The messages were published to the channels, or\n" +
			"copied there; the argument is a pattern, such as orders.#, where * is one word and # any number of words.\n" +
			"Without --since or --from, the search goes back through the log and the broker's archive until it reaches its\n" +
			"limit. A search by --key or --dedup-id uses an index, and in an archive so does one by --header. Any other\n" +
			"search is a scan, which --since shortens. A long one by --text or --payload first says how much it will read.\n\n" +
			"--text ignores case, and also matches inside longer words: eve@example.org finds steve@example.org. To export or\n" +
			"erase one person's messages, use --payload, --header or --key, which compare whole values.\n\n" +
			"--all lists the messages of the channels in a period, instead of searching for some. Without it, a search that has no\n" +
			"condition is refused.\n\n" +
			"--full and -o csv export all matching messages, with their payloads and histories. --field has all of them too.\n" +
			"Exit code 4: no message was found. Exit code 5: there may be more, for example beyond the default limit.",
		Example: `  leat find --key order-4711
  leat find --text 4711
  leat find --payload order.id=4711
  leat find 'orders.#' --header customer=42 --since 720h
  leat find --payload email=ann@example.org -o csv > ann.csv
  leat find orders --all --since 2026-03-01 --until 2026-04-01
  leat find --ended purged --dead-letters --since 2026-03-01 --until 2026-04-01`,
	}
	request := api.FindRequest{}
	var (
		headers, payload keyValueFlag
		since, until     timeFlag
		from, to         int64
	)
	flags := cmd.Flags()
	flags.StringVarP(&request.Text, "text", "t", "", "words that the message has anywhere: in its id, channel, routing key, dedupId, headers or payload")
	flags.VarP(&payload, "payload", "p", "exact value in the JSON payload, as path=text: order.id=4711 finds {\"order\":{\"id\":4711}} (repeatable)")
	flags.VarP(&headers, "header", "H", "header, as name=text (repeatable)")
	flags.StringVar(&request.DedupID, "dedup-id", "", "dedupId of the message")
	key := flags.StringP("key", "k", "", "routing key")
	flags.Var(&since, "since", "only messages that came to their channel at this time or later, or at most this long ago (default: all history)")
	flags.Var(&until, "until", "only messages that came before this time, or longer ago")
	flags.Int64Var(&from, "from", 0, "first position of the log to search")
	flags.Int64Var(&to, "to", 0, "last position of the log to search")
	flags.Int64Var((*int64)(&request.BeforeID), "before-id", 0, "with --to: continue a search that reached its limit within a batch of copies")
	flags.BoolVar(&request.AcrossGaps, "across-gaps", false, "with --since or --from: search on where positions are missing from the log")
	flags.StringVar(&request.Ended, "ended", "", "only messages that ended as acked, dead, discarded, expired, purged or redriven; --since and --until then refer to their end")
	flags.BoolVar(&request.DeadLetters, "dead-letters", false, "with --ended: only messages that were dead letters then; for forwarded ones, search their target without this flag")
	flags.BoolVar(&request.All, "all", false, "all messages of the channels in the period, unless you give --limit")
	flags.BoolVar(&request.Full, "full", false, "show whole payloads and histories, and all messages unless you give --limit")
	flags.IntVarP(&request.Limit, "limit", "n", 20, "show at most this many messages, 1 to 1000")
	cmd.RunE = c.withBrokerOrArchive(cmd, func(c *call) error {
		if err := checkPositive(cmd, "from", "to", "before-id", "limit"); err != nil {
			return err
		}
		for _, condition := range []string{"text", "payload", "header", "dedup-id", "key", "ended"} {
			if request.All && flags.Changed(condition) { // even an empty one, which the broker would not see
				return usageErrorf(cmd, "--all does not go with --%s", condition)
			}
		}
		if len(c.args) > 0 {
			request.Channels = c.args[0]
		}
		request.RoutingKey = flagIfSet(cmd, "key", key)
		request.Headers = headers
		request.Payload = payload
		request.Since, request.Until = flagIfSet(cmd, "since", &since.Time), flagIfSet(cmd, "until", &until.Time)
		request.From, request.To = domain.Position(from), domain.Position(to)
		request.Full = request.Full || c.csv != nil
		return c.find(request)
	})
	return cmd
}

// findPages calls visit with each step of a search, and returns how it ended. A full search may take many requests.
func (c *call) findPages(request api.FindRequest, visit func(api.Found) error) (all api.Found, count int, err error) {
	limit := request.Limit
	if c.readsAllPages(all) || (request.Full || request.All) && !c.cmd.Flags().Changed("limit") {
		limit = math.MaxInt
		request.Limit = 1000
	}
	for first := true; ; first = false {
		var failed error // error from writing the output
		page, err := c.broker.Find(c.ctx(), request, func(step api.Found) {
			step.To = max(step.To, all.To)
			failed = cmp.Or(failed, visit(step))
		})
		count += len(page.Messages)
		page.Messages = nil
		if first {
			all = page
		}
		for _, gap := range page.Missing {
			if !slices.Contains(all.Missing, gap) {
				all.Missing = append(all.Missing, gap)
			}
		}
		all.From = page.From
		all.Searched = page.Searched
		all.BeforeID = page.BeforeID
		all.Complete = page.Complete
		for _, o := range page.Omitted {
			if !slices.Contains(all.Omitted, o) {
				all.Omitted = append(all.Omitted, o)
			}
		}
		if err = cmp.Or(err, failed); err != nil || count >= limit || !request.Advance(page) {
			return all, count, err
		}
		request.Limit = min(request.Limit, limit-count)
	}
}

// exportBallastBytes is the size of an allocation that is never used. Without it, the garbage collector would run
// more than once for each page.
const exportBallastBytes = 12 << 20

// find shows each message as soon as it is found, because a search may take long.
func (c *call) find(request api.FindRequest) error {
	out, err := c.foundOutput(&request)
	if err != nil {
		return err
	}
	defer out.lines.close()
	defer runtime.KeepAlive(make([]byte, exportBallastBytes))
	show, hide := showTimedProgressBar("searching")
	var (
		last      api.Found // the last step in the output
		failed    error     // of the output
		announced bool
	)
	found, count, err := c.findPages(request, func(f api.Found) error {
		hide()
		if scan := f.Scan; scan != nil && !announced && (scan.Events >= longScanEvents || scan.ArchiveBytes >= longScanArchiveBytes) {
			announced = true
			c.cmd.PrintErrln("leat:", scanText(*scan))
		}
		if failed == nil {
			failed = out.writeStep(f.Messages)
			last = f
		}
		if !f.Complete {
			show(int64(f.To-f.Searched), int64(f.To-f.From), f.Reached)
		}
		return failed
	})
	hide()
	if err == nil {
		failed = out.end(found)
	}
	switch {
	case isBrokenPipe(failed): // only Unix ends the process by a signal
		return errClosedPipe
	case err == nil && failed == nil && count == 0:
		return errNoMessageFound
	case err == nil:
		return failed
	}
	advice := out.howToGoOn(&last)
	switch {
	case advice == nil || failed != nil:
		advice = []string{"the search is incomplete", "run the command again, or with a later --since"}
	case c.ctx().Err() == nil: // such as a restart of the broker
		c.reportIncomplete(advice...)
	}
	return withInterruptionNote(err, advice...)
}

// The sizes from which a scan is announced.
const (
	longScanEvents       = 1_000_000
	longScanArchiveBytes = 1 << 20
)

func scanText(scan api.FindScan) string {
	text := "this search reads about " + pluralize(scan.Events, "event")
	switch {
	case scan.ArchiveBytes >= 1e9:
		text += fmt.Sprintf(", with %.1f GB of the archive", float64(scan.ArchiveBytes)/1e9)
	case scan.ArchiveBytes > 0:
		text += fmt.Sprintf(", with %.1f MB of the archive", float64(scan.ArchiveBytes)/1e6)
	}
	return text + "; --since shortens it, and --key or --dedup-id use an index"
}

// missingRows names the gaps of the log that may have changed a result.
func missingRows(t *table, gaps [][2]domain.Position, consequence string) {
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
	if m.EndedAt != nil {
		text += fmt.Sprintf(", ended %s by %s", cellText(m.EndedAt), textOrDash(m.EndedBy))
	}
	if m.Excerpt != "" {
		text += "  " + terminalSafe(m.Excerpt)
	}
	if len(m.History) > 0 {
		text += fmt.Sprintf("\n  payload %s\n  headers %s", textOrDash(string(m.Bytes())), textOrDash(string(m.Headers)))
	}
	lines := []string{text}
	for _, e := range m.History {
		lines = append(lines, fmt.Sprintf("  %s  %s  %s  %s", cellText(e.At), shortKind(e.Kind), textOrDash(e.Actor), eventReason(e)))
	}
	return strings.Join(lines, "\n") + "\n"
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
