package cli

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
)

var errUnreconciled = &exitError{exitDifferent, "there are differences: leat trace MESSAGE --flow shows what a message has caused"}

var errAwaitingOutbox = &exitError{exitRefused, "some effects may still wait in an outbox: run the command again once it is forwarded, or leave out the newest messages with --until"}

const reconcileHelp = "Check that each message of the source has caused exactly one message in the target, directly or through copies and\n" +
	"other channels, and list those whose effect is missing, repeated or late. A message is due when it is finished, or older\n" +
	"than --within. Dead, cancelled and expired messages, and those still under way, are counted apart.\n" +
	"Exit code 3: there are differences. Exit code 5: there are none, but some messages could not be judged yet.\n\n" +
	"  - A message is finished when it, and all that it has led to, was acked, discarded, dropped by a full queue, or\n" +
	"    routed by an exchange. In a stream, it is finished when each replication point that gets it has moved past it,\n" +
	"    or retention has trimmed it. A message that a point has parked counts as dead.\n" +
	"  - In a stream without points, such as an audit trail that nobody reads, a message is finished at once. If your\n" +
	"    reader uses no point, pass --within: the message then stays under way until the deadline.\n" +
	"  - The effect need not be direct: an order may cause a shipment, which causes the invoice. An effect counts\n" +
	"    once, however many paths lead to it.\n" +
	"  - Leat does not know which channels are meant to lead to the target. So it assumes that any unfinished\n" +
	"    descendant may still cause the effect, unless --via or --direct rules that out.\n" +
	"  - An effect that names several messages counts for each of them.\n" +
	"  - A correction of an effect is no second effect, and neither is a publish that was deduplicated.\n" +
	"  - An effect that was cancelled, purged or expired before any consumer got it is no second effect. A message\n" +
	"    that has no other effect is counted as withdrawn.\n" +
	"  - A message that a recall has run again in its own channel is counted as recalled, and only its last run\n" +
	"    is checked. If that run is outside the period, its differences are listed under the recalled message.\n" +
	"  - A last run without an effect is not missing if an earlier run has an effect with a dedup ID.\n" +
	"  - A recall's copy of a queue's message in another queue is no new run: its effects add to those of the message.\n" +
	"  - A dead letter that was recovered, redriven, corrected or returned is judged by what happened next. If a copy\n" +
	"    or a correction comes back to the source, that message is checked too.\n" +
	"  - Erased messages keep their causes, so they count as before. They have lost their keys and headers, so with\n" +
	"    a filter on those, they are undecided.\n" +
	"  - Each copy of a publish descends from the published message, also along a chain of links. So to check links,\n" +
	"    take the channel to which messages are published as the source. If the source has copies, handlers must name\n" +
	"    their messageId, as the clients do.\n" +
	"  - A name stands for all channels that have had it.\n" +
	"  - If retention has dropped the beginning of the period, the command checks the rest and says so.\n" +
	"  - The newest events may not be judged yet. The line 'as of' says how far the check goes. It falls behind, with a\n" +
	"    warning, while a transaction that has published is open, or if the projection 'causes' lags by more than\n" +
	"    100,000 events.\n" +
	"  - You need the read right on the channels that you name. Other channels are followed too, but the result shows\n" +
	"    neither their names nor the states of their messages, apart from whether these have finished.\n" +
	"  - A message without an effect is undecided if it has finished after the time up to which an outbox has\n" +
	"    reported everything as forwarded. An outbox that has never reported is only named. With --archive, no\n" +
	"    outbox is known.\n" +
	"  - A message is also undecided if it has more than 100,000 descendants or 1,000 generations of them, unless those\n" +
	"    that were followed settle the matter. --via helps here too. So is a copy whose headers the filter needs, if\n" +
	"    retention has dropped its origin."

func reconcileCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reconcile <source> <target>",
		Short: "Check that each message of one channel has caused exactly one message in another",
		Long:  reconcileHelp,
		Example: `  leat reconcile orders invoices
  leat reconcile orders invoices --since 24h --within 15m --pattern 'order.placed.#'
  leat reconcile orders mails --at-least-one --archive s3://acme-audit/leat`,
	}
	request := api.ReconcileRequest{}
	var since, until timeFlag
	flags := cmd.Flags()
	flags.Var(&since, "since", "only messages that came to the source at this time or later, or at most this long ago (default: the whole log)")
	flags.Var(&until, "until", "only messages that came before this time, or longer ago; their effects may be later")
	from := flags.Int64("from", 0, "only messages that came at this position of the log or later")
	to := flags.Int64("to", 0, "only messages that came at this position or earlier")
	within := flags.Duration("within", 0, "an older message is due even if it is still under way, and an effect that took longer is late (default: no limit)")
	flags.BoolVar(&request.AtLeastOne, "at-least-one", false, "more than one effect is no difference")
	flags.StringArrayVar(&request.Via, "via", nil, "follow only this channel between source and target (repeatable; default: all)")
	flags.BoolVar(&request.Direct, "direct", false, "follow no channel between source and target")
	filter := addPointFilterFlags(cmd)
	flags.Lookup("match").Usage = "filter for the messages of the source: exact, topic, headers, or all for no filter (default: topic with --pattern, headers with --headers)"
	run := c.withBrokerOrArchive(cmd, func(c *call) error {
		request.Source, request.Target = c.args[0], c.args[1]
		request.Since, request.Until = flagIfSet(cmd, "since", &since.Time), flagIfSet(cmd, "until", &until.Time)
		request.From, request.To = domain.Position(*from), domain.Position(*to)
		request.Within = flagIfSet(cmd, "within", (*api.Duration)(within))
		return c.reconcile(request)
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		switch request.Match, err = filter(); {
		case err != nil:
			return err
		case args[0] == args[1]:
			return usageErrorf(cmd, "the target must be another channel than the source")
		case *within < 0:
			return usageErrorf(cmd, "--within must not be negative")
		case request.Direct && len(request.Via) > 0:
			return usageErrorf(cmd, "give either --via or --direct")
		}
		if err := checkPositive(cmd, "from", "to"); err != nil {
			return err
		}
		return run(cmd, args)
	}
	return cmd
}

// reconcile reads all pages. It keeps only their counts, so its memory does not grow with the differences.
func (c *call) reconcile(request api.ReconcileRequest) error {
	out, err := c.reconcileOutput()
	if err != nil {
		return err
	}
	defer out.close()
	show, hide := showProgressBar("reconciling")
	defer hide()
	var total reconcileTotal
	for more := true; more; more = request.Cursor != "" {
		page, err := c.reconcilePage(request)
		hide()
		if err != nil {
			return withInterruptionNote(err, "the comparison is incomplete, after "+pluralize(total.Messages, "message"),
				"run the command again, or in parts with --since and --until")
		}
		if err := out.writePage(&page); err != nil {
			return err
		}
		request.Cursor = page.NextCursor
		total.add(page)
		show(int64(page.Reached-page.From), int64(page.To-page.From))
	}
	hide()
	if err := out.end(&total); err != nil {
		return err
	}
	total.warnIfIncomplete(c.errOut, &request)
	if total.differenceCounts != [3]int64{} {
		return errUnreconciled
	}
	if total.AwaitingOutbox > 0 {
		return errAwaitingOutbox
	}
	return nil
}

// differenceNames labels the three kinds of discrepancy that reconciliation finds, in the order in which differencesOf
// returns them.
var differenceNames = [3]string{"missing", "repeated", "late"}

func differencesOf(r *api.Reconciliation) [3][]api.ReconciledMessage {
	return [3][]api.ReconciledMessage{r.Missing, r.Repeated, r.Late}
}

// reconcileTotal adds up the result pages of a reconciliation. It counts the missing, repeated and late messages
// instead of keeping them.
type reconcileTotal struct {
	api.Reconciliation
	differenceCounts [3]int64
}

func (t *reconcileTotal) add(page api.Reconciliation) {
	for i, list := range differencesOf(&page) {
		t.differenceCounts[i] += int64(len(list))
	}
	page.Missing = []api.ReconciledMessage{}
	page.Repeated = []api.ReconciledMessage{}
	page.Late = []api.ReconciledMessage{}
	page.Messages += t.Messages
	page.Matched += t.Matched
	page.UnderWay += t.UnderWay
	page.Dead += t.Dead
	page.Expired += t.Expired
	page.Cancelled += t.Cancelled
	page.Recalled += t.Recalled
	page.Withdrawn += t.Withdrawn
	page.Undecided += t.Undecided
	page.AwaitingOutbox += t.AwaitingOutbox
	for _, o := range t.Outboxes {
		if i := slices.IndexFunc(page.Outboxes, func(p api.ReconciledOutbox) bool { return p.Name == o.Name && p.Reported == o.Reported }); i >= 0 {
			page.Outboxes[i].Messages += o.Messages
		} else {
			page.Outboxes = append(page.Outboxes, o)
		}
	}
	order := func(a, b api.ReconciledApart) int {
		return cmp.Or(cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Channel, b.Channel))
	}
	for _, a := range t.Apart {
		if i, found := slices.BinarySearchFunc(page.Apart, a, order); found {
			page.Apart[i].Messages += a.Messages
		} else {
			page.Apart = slices.Insert(page.Apart, i, a)
		}
	}
	t.Reconciliation = page
}

func (t *reconcileTotal) writeTable(out *table) {
	out.row("messages", t.Messages)
	out.row("matched", t.Matched)
	for i, name := range differenceNames {
		out.row(name, t.differenceCounts[i])
	}
	for _, count := range []struct {
		label, reason string
		n             int64
	}{
		{"under way", "underWay", t.UnderWay},
		{"dead", "dead", t.Dead},
		{"expired", "expired", t.Expired},
		{"cancelled", "cancelled", t.Cancelled},
		{"recalled", "recalled", t.Recalled},
		{"withdrawn", "withdrawn", t.Withdrawn},
		{"undecided", "undecided", t.Undecided},
	} {
		var places []string
		for _, a := range t.Apart {
			if a.Reason == count.reason && a.Channel != "" {
				places = append(places, fmt.Sprintf("%d in %s", a.Messages, terminalSafe(a.Channel)))
			}
		}
		switch {
		case len(places) > 0:
			out.row(count.label, fmt.Sprintf("%d (%s)", count.n, strings.Join(places, ", ")))
		case count.n > 0:
			out.row(count.label, count.n)
		}
	}
	if t.From <= t.To {
		out.row("period", fmt.Sprintf("positions %d to %d", t.From, t.To))
	}
	out.row("as of", fmt.Sprintf("%s, position %d", cellText(t.AsOf), t.AsOfPosition))
}

// lagExplanations explains why a response does not cover the newest events.
var lagExplanations = map[string]string{
	"transaction": "a transaction that has published is still open; see leat doctor",
	"projection":  "the projection causes is behind; see leat projection list",
}

// warnIfIncomplete prints which parts of the log the reconciliation could not check, so that a partial result is not mistaken for a
// complete one.
func (t *reconcileTotal) warnIfIncomplete(w io.Writer, request *api.ReconcileRequest) {
	if t.Dropped {
		fmt.Fprintf(w, "leat: messages before position %d are not checked: retention has dropped them\n", t.From)
	}
	if t.Behind != "" {
		fmt.Fprintf(w, "leat: events after position %d are not judged: %s\n", t.AsOfPosition, lagExplanations[t.Behind])
	}
	if t.Messages == 0 {
		fmt.Fprintf(w, "leat: nothing was checked: %s has no such message up to %s\n", request.Source, cellText(t.AsOf))
	}
	if others := t.Undecided - t.AwaitingOutbox; others > 0 {
		fmt.Fprintf(w, "leat: %d of %d messages are not judged: they lead to a channel that you may not read or beyond a limit, or have lost what the filter tests, as by an erasure\n", others, t.Messages)
	}
	for _, o := range t.Outboxes {
		fmt.Fprintln(w, "leat:", t.outboxWarning(o))
	}
	if t.UnderWay > 0 && request.Within == nil {
		fmt.Fprintln(w, "leat: messages that wait for a consumer or a replication point are under way, and become due only with --within")
	}
}

func (t *reconcileTotal) outboxWarning(o api.ReconciledOutbox) string {
	outbox := "the outbox " + terminalSafe(o.Name)
	if o.Name == "" {
		outbox = "an outbox that you may not read"
	}
	if !o.Reported {
		return outbox + " has never reported, so missing effects may wait there: check leat outbox status before you recall anything"
	}
	if o.ForwardedUntil != nil {
		outbox += ", which is forwarded up to " + cellText(*o.ForwardedUntil)
	}
	return fmt.Sprintf("%d of %d messages are undecided: their effects may wait in %s", o.Messages, t.Messages, outbox)
}
