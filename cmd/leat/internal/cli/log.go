package cli

import (
	"bytes"
	"cmp"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/wire"
)

// logFlags select events of the log.
type logFlags struct {
	fromPosition, toPosition, messageID int64
	since, until                        timeFlag
	channel, actor                      string
	routingKey, dedupID                 string
	kinds                               []string
	limit                               int
	cursor                              string
	reverse, follow                     bool
	includeKept, acrossGaps             bool
}

func logCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "log",
		Short: "Print the events of the log",
		Long: "Print the events of the log up to the settled position, as NDJSON: one event in each line, with the\n" +
			"fields of the HTTP API. With -o table, the output is human-readable. What retention has dropped is read\n" +
			"from the broker's archive, if --since or --from reaches back to it. Without them, a filter such as --kind\n" +
			"searches all history, unless you add --follow.\n\n" +
			"If the connection is lost, the command connects again, and goes on after its last event. If reading\n" +
			"fails, the error says how to continue. With --follow, it prints new events until you interrupt it.",
		Example: `  leat log --channel orders --since 1h
  leat log --channel orders --follow
  leat log --kind message.dead_lettered --kind message.purged --reverse -n 20 -o table`,
	}
	f := &logFlags{}
	flags := cmd.Flags()
	flags.Int64Var(&f.fromPosition, "from", 0, "first position")
	flags.Int64Var(&f.toPosition, "to", 0, "last position")
	flags.Var(&f.since, "since", "only events at this time or later, or at most this long ago")
	flags.Var(&f.until, "until", "only events before this time, or longer ago")
	flags.StringVar(&f.channel, "channel", "", "only events of this channel, which may be deleted")
	flags.StringArrayVar(&f.kinds, "kind", nil, "only events of this kind, such as message.acked or 'user.*' (repeatable, comma-separated)")
	flags.Int64Var(&f.messageID, "message", 0, "only events that name this message")
	flags.StringVarP(&f.routingKey, "key", "k", "", "only events about this routing key: message.published, copies that all have the key, and circuits")
	flags.StringVar(&f.dedupID, "dedup-id", "", "only the message.published events with this dedupId")
	flags.StringVar(&f.actor, "actor", "", "only events that this actor, or this user with any client, caused; * stands for any text, so '*/web-1' is that client of any user")
	flags.IntVarP(&f.limit, "limit", "n", 0, "print at most this many events (default: all)")
	flags.BoolVarP(&f.reverse, "reverse", "r", false, "print the last event first")
	flags.BoolVar(&f.includeKept, "kept", false, "include the events that retention has kept before the beginning of the log")
	flags.BoolVar(&f.acrossGaps, "across-gaps", false, "read on where positions are missing from the log, as after a restore with --skip-damaged")
	flags.BoolVarP(&f.follow, "follow", "f", false, "then print new events as they are appended")
	flags.StringVar(&f.cursor, "cursor", "", "continue after an earlier response")
	dir := flags.String("archive", "", "read the archive in this directory, or at s3://bucket/prefix, instead of the broker's log")
	cmd.RunE = c.withBroker(func(c *call) error {
		filter, err := f.filter(cmd)
		if err != nil {
			return err
		}
		lines := c.field == nil && c.csv == nil && (c.machineReadable || !cmd.Flags().Changed("output"))
		if *dir != "" {
			if f.reverse || f.follow || f.cursor != "" {
				return usageErrorf(cmd, "--archive does not go with --reverse, --follow and --cursor: an archive is read forwards, from --from on")
			}
			err = readArchive(c, *dir, filter, lines)
		} else {
			err = readLog(c, filter, lines)
		}
		if err == nil && c.csv != nil {
			err = c.show([]api.Event{}, nil) // an empty table has its header too
		}
		return err
	})
	cmd.AddCommand(logNameCommand(c), logPartitionsCommand(c), logSealCommand(c), logCheckpointCommand(c), logPublicKeyCommand(c))
	return cmd
}

func (f *logFlags) filter(cmd *cobra.Command) (client.EventsFilter, error) {
	if err := checkPositive(cmd, "from", "to", "message", "limit"); err != nil {
		return client.EventsFilter{}, err
	}
	var kinds []domain.Kind
	for _, name := range expandKinds(f.kinds) {
		known := literal.List(eventKindNames())
		kind, err := eventstore.ParseKind(literal.Keyword(name, known...))
		if err != nil { // also accept the short names that -o table prints
			kind, err = eventstore.ParseKind(literal.Keyword("message."+name, known...))
		}
		if err != nil {
			return client.EventsFilter{}, usageErrorf(cmd, "--kind: there is no kind of event %q; the kinds are %s", name, eventKindNames())
		}
		kinds = append(kinds, kind)
	}
	return client.EventsFilter{
		From: domain.Position(f.fromPosition), To: domain.Position(f.toPosition),
		Since: f.since.Time, Until: f.until.Time,
		Channel: f.channel, Kinds: kinds, MessageID: domain.MessageID(f.messageID), Actor: f.actor,
		RoutingKey: flagIfSet(cmd, "key", &f.routingKey), DedupID: f.dedupID, Backwards: f.reverse, Follow: f.follow, Kept: f.includeKept, Cursor: f.cursor, Limit: f.limit,
		AcrossGaps: f.acrossGaps,
	}, nil
}

// expandKinds splits lists, and replaces a pattern such as user.* by the kinds that it matches, if there are any.
func expandKinds(values []string) (names []string) {
	for _, value := range values {
		for name := range strings.SplitSeq(value, ",") {
			name = strings.TrimSpace(name)
			matching := slices.DeleteFunc(literal.List(eventKindNames()), func(kind string) bool {
				matches, _ := path.Match(name, kind) // a malformed pattern is an unknown kind
				return !matches
			})
			if len(matching) == 0 {
				matching = []string{name}
			}
			names = append(names, matching...)
		}
	}
	return names
}

func eventKindNames() string {
	var names []string
	for _, kind := range eventstore.Kinds() {
		names = append(names, string(kind))
	}
	return strings.Join(names, ", ")
}

// readLog writes the selected events. After an error it says how to continue.
func readLog(c *call, filter client.EventsFilter, lines bool) (err error) {
	var (
		last    domain.Position
		notes   []string
		reasons []string
	)
	filter.OnOmitted = func(o api.Omission) {
		reasons = append(reasons, o.Reason)
		if filter.Follow { // there is no end at which to say it
			c.reportIncomplete(omissionText(o))
		} else {
			notes = append(notes, omissionText(o))
		}
	}
	defer func() { c.reportIncomplete(notes...) }()
	printed := &lineCounter{Writer: c.out}
	if lines {
		last, err = c.copyEvents(printed, filter)
	} else {
		last, printed.lines, err = c.printEvents(filter)
	}
	if isBrokenPipe(err) || errors.Is(err, io.ErrClosedPipe) {
		return nil // the reader of the output has closed it
	}
	switch limited := filter.Limit > 0 && printed.lines >= filter.Limit; {
	case err != nil || filter.Follow:
	case limited:
		notes = append(notes, c.eventsBeyond(filter, last)...)
		if filter.Backwards { // the limit came before the beginning of the log
			reasons = slices.DeleteFunc(reasons, func(reason string) bool { return reason == cutByPeriod || reason == cutByRetention })
		}
	case filter.Backwards && filter.Limit > 0 && len(notes) == 0 && !namesStart(c.cmd):
		notes = c.omittedBeforeHistory(filter)
	}
	c.completeness.add(reasons...)
	switch {
	case err == nil && last == 0 && !c.machineReadable && c.ctx().Err() == nil:
		c.reportEmpty("events")
		return nil
	case err == nil, last == 0, c.ctx().Err() != nil && filter.Follow:
		return err
	}
	next := fmt.Sprint("go on with --from ", last+1)
	if filter.Backwards {
		next = fmt.Sprint("go on with --to ", last-1)
	}
	return withInterruptionNote(fmt.Errorf("read the log (%s): %w", next, err), pluralize(printed.lines, "event")+" printed", next)
}

// copyEvents writes the selected events as NDJSON, also across lost connections. If it follows the log, it reports those.
func (c *call) copyEvents(to io.Writer, filter client.EventsFilter) (last domain.Position, err error) {
	n := &connectionNotices{to: c.cmd.ErrOrStderr()}
	return c.broker.CopyEvents(c.ctx(), to, filter, client.CopyConfig{
		OnLost:    n.reportDisconnected,
		OnResumed: func(from domain.Position) { n.reportConnected(fmt.Sprintf("at position %d", from)) },
	})
}

// printEvents is copyEvents for the other formats.
func (c *call) printEvents(filter client.EventsFilter) (last domain.Position, count int, err error) {
	formatter := &eventFormatter{show: c.printEvent}
	_, err = c.copyEvents(formatter, filter)
	return formatter.last, formatter.count, cmp.Or(formatter.failure, err)
}

// eventFormatter takes whole lines of NDJSON, and prints their events in another format.
type eventFormatter struct {
	show    func(*api.Event) error
	last    domain.Position // of the last printed event
	count   int
	failure error // why an event could not be printed
}

func (f *eventFormatter) Write(text []byte) (written int, err error) {
	for line := range bytes.Lines(text) {
		var e api.Event
		if err := jsonv2.Unmarshal(line, &e, wire.Any); err != nil {
			return written, err
		}
		if f.failure = f.show(&e); f.failure != nil {
			return written, f.failure
		}
		f.last = e.Position
		f.count++
		written += len(line)
	}
	return written, nil
}

// lineCounter counts the lines that it writes.
type lineCounter struct {
	io.Writer
	lines int
}

func (w *lineCounter) Write(text []byte) (int, error) {
	w.lines += bytes.Count(text, []byte{'\n'})
	return w.Writer.Write(text)
}

// eventsBeyond says how to go on after the last event that --limit has allowed, unless no other follows. It asks for one page,
// because the search for another event could take as long as the whole log.
func (c *call) eventsBeyond(f client.EventsFilter, last domain.Position) []string {
	next := fmt.Sprint("--from ", last+1)
	f.Cursor = ""
	f.Limit = 1
	if f.Backwards {
		f.To = last
		next = fmt.Sprint("--to ", last-1)
	} else {
		f.From = last
	}
	if page, err := c.broker.Events(c.ctx(), f); err == nil && page.NextCursor == "" {
		return nil
	}
	return []string{"stopped at the --limit: " + next + " reads on"}
}

// omittedBeforeHistory says what retention has dropped from the archive too. The response to a reverse search with a limit
// cannot say so, because it begins before the broker opens the archive.
func (c *call) omittedBeforeHistory(f client.EventsFilter) []string {
	f.Backwards = false
	f.Cursor = ""
	f.Limit = 1
	page, _ := c.broker.Events(c.ctx(), f) // an error only costs the note
	return omissionsOf(page)
}

func (c *call) printEvent(e *api.Event) error {
	if c.csv != nil { // an event has no cursor or omissions, which show would look for by reflection
		return c.csv.writeItems([]api.Event{*e})
	}
	if c.machineReadable {
		return c.show(e, nil)
	}
	text := fmt.Sprintf("%d  %s  %s %s  %s\n", e.Position, cellText(e.At), shortKind(e.Kind), eventSummary(*e), textOrDash(e.Actor))
	if _, err := io.WriteString(c.out, text); err != nil {
		return fmt.Errorf("write events: %w", err)
	}
	return nil
}

// eventSummary says which channel and messages an event belongs to, and why it happened.
func eventSummary(e api.Event) string {
	var text strings.Builder
	text.WriteString(textOrDash(e.Channel))
	if len(e.Messages) > 0 {
		text.WriteString(" " + strings.Trim(fmt.Sprint(e.Messages), "[]"))
	}
	for _, r := range e.Ranges {
		fmt.Fprintf(&text, " %d-%d", r[0], r[1])
	}
	text.WriteString(eventSubject(e))
	if reason := eventReason(e); reason != emptyCell && e.Kind != string(eventstore.LogDropped) { // the rest of its data is for restores
		text.WriteString(" (" + reason + ")")
	}
	return text.String()
}

// subjectKeys are the keys of an event's data that say whom or what it is about.
var subjectKeys = []string{
	"user", "role", "disabled", "token", "vhost", "point", "schedule", "relay", "mirror", "projection",
	"code", "route", "channel", "remote", "omitted", "request", "message", "origin", "via", "filter", "more",
	"audited", "firstAt", "lastAt", "retention", "archived",
}

func eventSubject(e api.Event) (text string) {
	var data map[string]json.RawMessage
	_ = json.Unmarshal(e.Data, &data) // many events have no data
	keys := subjectKeys
	if strings.HasPrefix(e.Kind, "broker.") { // in other events, version is that of the data's format
		keys = slices.Concat([]string{"broker", "version", "failed", "delay"}, keys)
	}
	if e.Kind == string(eventstore.ScheduleSkipped) {
		keys = []string{"schedule", "message_id"}
	}
	for _, key := range keys {
		if value := string(data[key]); value != "" && (value != "false" || strings.HasSuffix(e.Kind, ".altered")) {
			_ = json.Unmarshal(data[key], &value) // a string loses its quotes, and other values stay JSON
			text += " " + key + "=" + terminalSafe(value)
		}
	}
	return text
}

// shortKind shortens the kind of an event for a list about messages.
func shortKind(kind string) string {
	return strings.ReplaceAll(strings.TrimPrefix(kind, "message."), "_", " ")
}
