package cli

import (
	"cmp"
	"fmt"
	"time"

	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
)

func republishCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "republish",
		Short: "Republish a channel's past messages",
		Long: "Republish a channel's past messages. Any channel can get them as new messages, in\n" +
			"the old order and with the old payloads and origins. If a republish is interrupted, you can resume it.\n" +
			"Then no message is missed or repeated.",
	}
	cmd.AddCommand(republishStartCommand(c), republishResumeCommand(c), republishListCommand(c))
	return cmd
}

// republishFlags select a range of past messages.
type republishFlags struct {
	fromPosition, toPosition int64
	fromOffset, toOffset     int64
	since, until             timeFlag
	routingKey               string
	rate                     int
	dryRun                   bool
	openTxWait               time.Duration
	ackedBy                  string
	ids                      []string
	reprocess                bool
	skipRecalled, skipLinks  bool
	newer                    string
	limit                    int
}

func republishStartCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "start <source> <target>",
		Short: "Republish past messages from the source to the target",
		Long: "Republish past messages from the source to the target. Without flags, these are all messages up\n" +
			"to now. The source may be deleted. The target may be the source.\n\n" +
			"A recall runs again what a faulty consumer has processed: name its queue as source and target, select the messages\n" +
			"with --acked-by or --id, and look at them and their effects with --dry-run. Such a recall has --again, --skip-links and\n" +
			"--skip-recalled by default; --skip-links=false, for example, turns one off. If no consumer has acked or discarded any\n" +
			"message of --id, the command undoes a purge, and has only --skip-links by default.\n\n" +
			"In a FIFO queue, the copies are processed after the newer messages of their keys. If there are any, the recall needs\n" +
			"--newer. Without it, the command exits with 5 if its copies have overtaken messages that came while it ran.\n\n" +
			"A recall leaves out what still waits, and waits for room in a queue that evicts. It exits with 5 if a message or a\n" +
			"part of its period has left the log. Without --since or --from, the period begins where the log does.\n\n" +
			"An interrupted republish holds back log retention for one day. After that, resuming may fail with events_gone.\n\n" +
			"With --archive, the command publishes the archived messages as new ones, because a copy needs its origin in the\n" +
			"log:\n\n" +
			"  - Each new message names the archived one as its cause, if the archive is of this broker's log. So it appears\n" +
			"    in that message's flow and not in its lineage, and an erasure of the old message reaches it only with\n" +
			"    --with-effects. From the archive of another log, that cause is foreign: it is shown, and never looked up.\n" +
			"    The message then has its original time in the header " + publishedAtHeader + ".\n" +
			"  - The user needs the right to publish to the target, and to read the whole log. The command looks there for\n" +
			"    erasures that have not reached the archive yet, and skips those messages. It looks once, when it starts.\n" +
			"  - The target's limits and rules for producers apply. A dry run does not follow its links.\n" +
			"  - The broker keeps no progress, so leat republish list does not show it. After a failure or an interruption,\n" +
			"    the command says how to continue. From a stream into a stream that has no other publisher, that repeats\n" +
			"    nothing. Otherwise it can repeat the messages of the last request, and of one batch of copies.",
		Example: `  leat republish start orders orders-check --since 24h --until 12h --dry-run
  leat republish start orders orders-check --since 24h --until 12h --rate 500
  leat republish start prices prices-copy --from-offset 1000 --key 'eu.#'
  leat republish start bills bills --acked-by 'billing-v42@*' --since 2h --dry-run
  leat republish start parcels parcels --acked-by 'tracking-v7@*' --since 2h --newer include
  leat reconcile bills invoices --field missing.messageId | leat republish start bills bills --id -`,
	}
	f := &republishFlags{}
	flags := cmd.Flags()
	flags.Int64Var(&f.fromPosition, "from", 0, "first position of the log")
	flags.Int64Var(&f.toPosition, "to", 0, "last position")
	flags.Int64Var(&f.fromOffset, "from-offset", 0, "first offset, if the source is a stream")
	flags.Int64Var(&f.toOffset, "to-offset", 0, "last offset, if the source is a stream")
	flags.Var(&f.since, "since", "only messages from this time or later, or at most this long ago")
	flags.Var(&f.until, "until", "only messages from before this time, or longer ago")
	flags.StringVarP(&f.routingKey, "key", "k", "", "pattern of routing keys: words with dots between them, where * is one word and # is any number of words")
	flags.StringVar(&f.ackedBy, "acked-by", "", "only messages that this user or client has acked, where * is any text; times and positions are then those of the acks")
	flags.StringArrayVar(&f.ids, "id", nil, "only these messages: ids separated by commas, a file with one on each line, or - for stdin (repeatable)")
	flags.BoolVar(&f.reprocess, "again", false, "mark the copies, so that inboxes process them once more (default: on for a recall into its own queue)")
	flags.BoolVar(&f.skipRecalled, "skip-recalled", false, "leave out the messages that an earlier recall has run again (default: on for a recall into its own queue)")
	flags.BoolVar(&f.skipLinks, "skip-links", false, "keep the copies in the target, so that they follow none of its links (default: on for a recall into its own queue)")
	flags.StringVar(&f.newer, "newer", "", "in a FIFO queue, what a recall does with the newer messages of the selected keys: include runs them again too, in order, and skip runs only the selection")
	flags.IntVarP(&f.limit, "limit", "n", 0, "list at most this many messages in the dry run of a recall, up to 100000 (default 1000)")
	flags.IntVar(&f.rate, "rate", 0, "messages per second (default: no limit)")
	flags.BoolVar(&f.dryRun, "dry-run", false, "only count the messages, and publish nothing; for a recall, also list them, their effects and the channels that get copies")
	flags.DurationVar(&f.openTxWait, "wait", 0, "how long to wait for open transactions that have published, at most 1h; then the error names the session (default 5s). Also how long a recall waits for room (default 30s)")
	location := flags.String("archive", "", "take the messages from this archive, a directory or s3://bucket/prefix, instead of the broker's log")
	rejectRepeatedOrEmpty(cmd, "acked-by", "newer")
	cmd.RunE = c.withBroker(func(c *call) error {
		request, err := f.request(cmd, c.args[0], c.args[1])
		if err != nil {
			return err
		}
		if cmd.Flags().Changed("archive") {
			return c.republishArchived(*location, &request)
		}
		return c.republish(request.Since != nil || request.From != 0, func(progress func(api.Republish)) (api.Republish, error) {
			return c.broker.Republish(c.ctx(), request, progress)
		})
	})
	return cmd
}

func (f *republishFlags) request(cmd *cobra.Command, source, target string) (api.RepublishRequest, error) {
	for name, number := range map[string]int64{"from": f.fromPosition, "to": f.toPosition, "rate": int64(f.rate), "limit": int64(f.limit)} {
		if cmd.Flags().Changed(name) && number < 1 {
			return api.RepublishRequest{}, usageErrorf(cmd, "--%s must be at least 1", name)
		}
	}
	if f.fromOffset < 0 || f.toOffset < 0 {
		return api.RepublishRequest{}, usageErrorf(cmd, "--from-offset and --to-offset must not be negative")
	}
	if cmd.Flags().Changed("archive") && (f.ackedBy != "" || f.ids != nil || f.reprocess || f.skipRecalled || f.skipLinks || f.newer != "") {
		return api.RepublishRequest{}, usageErrorf(cmd, "--acked-by, --id, --again, --skip-recalled, --skip-links and --newer need the messages in the broker's log, so they do not go with --archive")
	}
	if f.limit > 0 && !f.dryRun {
		return api.RepublishRequest{}, usageErrorf(cmd, "--limit only shortens the list of a --dry-run")
	}
	ids, err := readRepublishIDs(cmd, f.ids)
	given := cmd.Flags().Changed
	return api.RepublishRequest{
		Source: source, Target: target, From: domain.Position(f.fromPosition), To: domain.Position(f.toPosition),
		FromOffset: (*domain.Offset)(flagIfSet(cmd, "from-offset", &f.fromOffset)),
		ToOffset:   (*domain.Offset)(flagIfSet(cmd, "to-offset", &f.toOffset)),
		Since:      nilIfZero(f.since.Time), Until: nilIfZero(f.until.Time), Key: flagIfSet(cmd, "key", &f.routingKey), Rate: f.rate, DryRun: f.dryRun,
		Wait: api.Duration(f.openTxWait), AckedBy: flagIfSet(cmd, "acked-by", &f.ackedBy), IDs: flagIfSet(cmd, "id", &ids), Again: f.reprocess, Limit: f.limit,
		SkipRecalled: f.skipRecalled, SkipLinks: f.skipLinks, Newer: f.newer,
		Unmarked: given("again") && !f.reprocess, RepeatRecalled: given("skip-recalled") && !f.skipRecalled, FollowLinks: given("skip-links") && !f.skipLinks,
	}, err
}

func republishResumeCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "resume <republish-id>",
		Short: "Resume a republish where it stopped; another client that still runs it has to stop",
		RunE: c.withBroker(func(c *call) error {
			id, err := domain.ParsePosition(c.args[0])
			if err != nil {
				return usageErrorf(c.cmd, "%q is not the id of a republish: leat republish list shows them", c.args[0])
			}
			return c.republish(false, func(progress func(api.Republish)) (api.Republish, error) {
				return c.broker.ResumeRepublish(c.ctx(), id, progress)
			})
		}),
	}
}

// republish runs a republish and shows its progress. hasBeginning says whether the command line names where the period begins.
func (c *call) republish(hasBeginning bool, run func(progress func(api.Republish)) (api.Republish, error)) error {
	progress, done := showCounter("republish", progressbar.OptionShowIts())
	var last api.Republish
	warnOnce := func(r api.Republish) { // as early as possible, so that the user can still interrupt
		if r.Warning != last.Warning {
			c.warn(r.Source, r.Warning)
		}
	}
	republish, err := run(func(r api.Republish) {
		warnOnce(r)
		progress(int(r.Messages - last.Messages))
		last = r
	})
	done()
	switch {
	case err != nil && last.ID != 0:
		err = withInterruptionNote(err, pluralize(last.Messages, "message")+" republished", batchInFlight,
			fmt.Sprintf("go on with leat republish resume %d, which repeats nothing", last.ID))
		return fmt.Errorf("%d messages done (go on with leat republish resume %d): %w", last.Messages, last.ID, err)
	case err != nil && !c.cmd.Flags().Changed("dry-run"):
		return withInterruptionNote(err, "the first batch may be stored", "if leat republish list shows the republish, go on with leat republish resume")
	case err != nil:
		return err
	}
	warnOnce(republish)
	err = c.show(republish, func(t *table) {
		recallPreviewTable(t, republish.Preview)
		t.row(republishText(republish))
	})
	if p := republish.Preview; p != nil && int64(len(p.Messages)) < republish.Messages {
		fmt.Fprintf(c.errOut, "leat: only the first %d messages are listed; --limit lists more\n", len(p.Messages))
	}
	if p := republish.Preview; p != nil && p.Behind != "" {
		fmt.Fprintln(c.errOut, "leat: the newest effects are not counted:", lagExplanations[p.Behind])
	}
	lacksChoice := republish.NewerMessages > 0 && republish.Newer == ""
	if lacksChoice && republish.ID == 0 {
		fmt.Fprintln(c.errOut, "leat: the recall needs --newer include, which runs the newer messages again too, in order, or --newer skip, which runs only the selection")
	} else if lacksChoice {
		fmt.Fprintln(c.errOut, "leat: newer messages came while the recall ran; to restore the order of their keys, wait until the copies are processed, and repeat it with --skip-recalled=false --newer include")
	}
	c.reportGonePeriod("log", republish.GoneUntil)
	isRecall := republish.AckedBy != "" || republish.Again || republish.SkipRecalled
	// Once retention has run, a period without a beginning always lacks a part. That is no failure. While the
	// log still begins at position 1, retention has dropped nothing, so what is missing is a gap, and that is one.
	isIncomplete := republish.GoneUntil != nil && (hasBeginning || republish.From == 1)
	if err == nil && republish.ID != 0 && (republish.Gone > 0 || lacksChoice || isRecall && isIncomplete) {
		return errSomeUnchanged
	}
	return err
}

// recallPreviewTable lists the messages, the effects and the destinations that the dry run of a recall has found.
func recallPreviewTable(t *table, p *api.RecallPreview) {
	if p == nil || len(p.Messages) == 0 {
		return
	}
	t.row("MESSAGE", "KEY", "ACKED BY", "ACKED", "NOTE")
	for _, m := range p.Messages {
		note := "-"
		if m.Recalled {
			note = "recalled before"
		} else if m.Newer {
			note = "newer"
		}
		t.row(m.MessageID, textOrDash(m.RoutingKey), textOrDash(m.AckedBy), m.AckedAt, note)
	}
	t.row()
	if len(p.Effects) == 0 {
		t.row("no message names them as its cause")
	} else {
		t.row("CHANNEL", "EFFECTS")
	}
	for _, e := range p.Effects {
		t.row(cmp.Or(terminalSafe(e.Channel), "(not readable)"), e.Messages)
	}
	t.row()
	t.row("INTO", "COPIES", "ROOM")
	for _, d := range p.Destinations {
		if d.Channel == "" {
			t.row("(not visible)", d.Copies, "-")
		} else {
			t.row(terminalSafe(d.Channel), d.Copies, roomTexts[d.Full])
		}
	}
	t.row()
	for _, d := range p.Destinations {
		if d.Waiting > 0 {
			t.row(fmt.Sprintf("%s gets no copy of %s waiting there", terminalSafe(d.Channel), pluralize(d.Waiting, "message")))
		}
	}
}

// roomTexts explains the values of api.RecallDestination.Full.
var roomTexts = map[string]string{
	"":       "yes",
	"wait":   "no: the recall waits for consumers to make room",
	"reject": "no: publishes are rejected until consumers have made room",
}

func (c *call) reportGonePeriod(source string, until *time.Time) {
	if until != nil {
		fmt.Fprintf(c.errOut, "leat: the %s lacks a part of the period, so its messages are neither republished nor counted; "+
			"it is complete from --since %s\n", source, until.Format(time.RFC3339Nano))
	}
}

// republishText describes the result of a republish or of a dry run.
func republishText(r api.Republish) string {
	text := fmt.Sprintf("%s of %s republished into %s (republish %d)", pluralize(r.Messages, "message"), terminalSafe(r.Source), terminalSafe(r.Target), r.ID)
	if r.ID == 0 {
		text = fmt.Sprintf("%s, %d bytes, would be republished into %s", pluralize(r.Messages, "message"), r.Bytes, terminalSafe(r.Target))
	}
	return text + republishCountsText(r)
}

func republishCountsText(r api.Republish) (text string) {
	recalled := "of them recalled before"
	if r.SkipRecalled {
		recalled = "left out, because they were recalled before"
	}
	if r.Copies != r.Messages {
		text += fmt.Sprintf(", %d copies", r.Copies)
	}
	for _, part := range []struct {
		n    int64
		text string
	}{
		{r.Dead, "became dead letters, because their circuits are not closed"},
		{r.Unroutable, "left out, because no link takes them"},
		{r.Gone, "left out, because their payload has left the log"},
		{r.Waiting, "left out, because they still wait"},
		{r.Superseded, "left out, because a later run of them is selected"},
		{r.Recalled, recalled},
	} {
		if part.n > 0 {
			text += fmt.Sprintf(", %d %s", part.n, part.text)
		}
	}
	if r.NewerMessages > 0 && r.Newer == "include" {
		text += ", including " + pluralize(r.NewerMessages, "newer message") + " of the selected keys"
	} else if r.NewerMessages > 0 {
		text += ", behind " + pluralize(r.NewerMessages, "newer message") + " of the selected keys"
	}
	if r.SkipLinks {
		text += ", without following links"
	}
	if r.Messages+r.Dead+r.Unroutable+r.Gone+r.Waiting+r.Superseded+r.Recalled == 0 && r.GoneUntil == nil {
		text += ": the source has no message that the flags select"
	}
	return text
}

func republishListCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List republishes, the newest first"}
	flags := cmd.Flags()
	limit := flags.IntP("limit", "n", 100, "show at most this many, 1 to 1000")
	cursor := flags.String("cursor", "", "continue after the previous page")
	cmd.RunE = c.withBroker(func(c *call) error {
		if *limit < 1 || *limit > 1000 {
			return usageErrorf(cmd, "--limit must be from 1 to 1000")
		}
		read := func(cursor string) (api.RepublishPage, string, error) {
			page, err := c.broker.Republishes(c.ctx(), cursor, *limit)
			return page, page.NextCursor, err
		}
		return showPages(c, *cursor, read, func(t *table, page api.RepublishPage) {
			t.startList("republishes", "REPUBLISH", "SOURCE", "TARGET", "STARTED", "CHANGED", "MESSAGES", "DONE")
			for _, r := range page.Republishes {
				t.row(r.ID, terminalSafe(r.Source), terminalSafe(r.Target), r.StartedAt, r.ChangedAt, r.Messages, fmt.Sprintf("%.0f %%", 100*r.Done))
			}
			addNextPageHint(t, page.NextCursor)
		})
	})
	return cmd
}
