package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/archive"
)

func eraseCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "erase",
		Short: "Permanently erase the content of messages",
		Long: "Permanently erase the payloads, headers, routing keys, dedup ids and failure reasons of messages, in all queues and\n" +
			"streams. Messages that wait in a queue are removed from it. The log keeps their events, and names the user that erased them.\n" +
			"The command counts the messages and asks first. Without a terminal it needs --yes. After an error, repeat it.\n" +
			"At the end it lists what it could not reach. With --archive alone, it repeats the erasures that the archive records:\n" +
			"do that after restoring a database backup, unless it is the broker's own archive, which the takeover reads.\n\n" +
			"The snapshots that contain an erased event of a versioned stream are erased with it.\n" +
			"Messages that were nacked together with an erased one lose their shared reason. Former schedules that match, or\n" +
			"that published an erased message, lose their payloads.\n\n" +
			"With --archive, the command also erases the messages that only the archive has, and keeps up to 1 GiB of its\n" +
			"files in TMPDIR meanwhile. Name the broker's continuous archive to wait for the erasure there. The archive must\n" +
			"belong to the broker's database. One that the log can no longer continue does not get the log's earlier erasures.\n\n" +
			"Without --archive, the next leat archive erases the messages in a nightly archive. If that has events which the log has\n" +
			"dropped, the erasure is unfinished until then, and the command exits with 5. A single export needs --archive.",
		Example: `  leat erase --key customer-4711 --reason 'request of the customer' --dry-run
  leat erase --header customer=4711 --archive /backup/leat --yes
  leat erase --id 1234 --with-effects
  leat erase --archive /backup/leat`,
	}
	request := api.EraseRequest{}
	headers := publishFlags{}
	flags := cmd.Flags()
	flags.Var((*messageIDsFlag)(&request.MessageIDs), "id", "id of a message, or of a copy of it (repeatable, comma-separated)")
	key := flags.StringP("key", "k", "", "only messages with this routing key")
	flags.BoolVar(&request.WithoutKey, "without-key", false, "only messages that have no routing key")
	flags.VarP(&headers.headerPairs, "header", "H", "only messages with this header, as name=value; matches a string or a number (repeatable)")
	flags.StringVar(&headers.headers, "headers", "", "only messages with these headers, as a JSON object; for nested values")
	flags.StringVar(&request.Channel, "channel", "", "only messages that were published or copied to this channel (default: all channels)")
	flags.StringVar(&request.Reason, "reason", "", "why the messages are erased; the log keeps it")
	flags.BoolVar(&request.DryRun, "dry-run", false, "only count the messages, and list those that they caused")
	flags.BoolVar(&request.WithEffects, "with-effects", false, "also erase the messages that they caused, directly or not")
	dir := flags.String("archive", "", "archive in which to erase the messages too: a directory, or s3://bucket/prefix")
	yes := flags.BoolP("yes", "y", false, "do not ask before erasing them")
	rejectRepeatedOrEmpty(cmd, "key", "headers", "channel", "archive")
	cmd.RunE = c.withBroker(func(c *call) error {
		request.RoutingKey = flagIfSet(cmd, "key", key)
		var err error
		if request.Headers, err = headers.headersJSON(); err != nil {
			return &usageError{cmd, err}
		}
		others := request.RoutingKey != nil || request.WithoutKey || request.Headers != nil
		if *dir != "" && !others && request.MessageIDs == nil && request.Channel == "" && !request.WithEffects {
			return c.replayErasures(request, *dir, *yes)
		}
		if (request.MessageIDs == nil) != others || (request.MessageIDs != nil && request.Channel != "") {
			return usageErrorf(cmd, "select messages by --id, or by --key and --header with or without --channel")
		}
		return c.erase(request, *dir, *yes)
	})
	return cmd
}

// erase checks the archive in dir, if there is one, before it changes anything. Without --yes, it counts the messages
// and asks for confirmation.
func (c *call) erase(request api.EraseRequest, dir string, yes bool) error {
	ask := !yes && !request.DryRun
	if ask {
		if err := c.requireTerminal(); err != nil {
			return err
		}
	}
	run := c.eraseInLog
	if dir != "" {
		a, err := c.brokerLog().PlanErasure(c.ctx(), &request, dir, ask || request.DryRun)
		if err != nil && !request.DryRun {
			return fmt.Errorf("nothing was erased: %w", err)
		} else if err != nil {
			return err
		}
		defer a.Close()
		a.Send = c.eraseInLog
		a.Waiting = func() func() { return showSpinner("waiting for the broker to erase in the archive") }
		run = func(request api.EraseRequest) (api.Erasure, error) { return a.Run(c.ctx(), request) }
	}
	if ask {
		counting := request
		counting.DryRun = true
		n, err := run(counting)
		if err == nil {
			what := pluralize(n.Messages+n.Archived, "message")
			if n.Snapshots > 0 {
				what += " (" + pluralize(n.Snapshots, "snapshot") + " among them)"
			}
			if location := uncountedArchivePath(&n); location != "" {
				what += ", and those that only " + location + " has"
			}
			if request.WithEffects {
				what += ", including those that the selected ones have caused"
			}
			err = c.confirm("Erased messages and their copies also leave their queues, even if they are not processed yet.\nPermanently erase " + what + "?")
		}
		if err != nil {
			return err
		}
	}
	result, err := run(request)
	if err != nil && !request.DryRun {
		return withInterruptionNote(err, "the erasure is incomplete", "run the command again to finish it")
	} else if err != nil {
		return err
	}
	err = c.showErasure(result, request, "No message matches, or those that did were erased before. leat find --payload searches by the exact value of a field.")
	if err != nil || request.DryRun {
		return err
	}
	return unfinishedErasureError(&result)
}

// replayErasures repeats the erasures that an archive records.
func (c *call) replayErasures(request api.EraseRequest, dir string, yes bool) error {
	found, damage := archive.FindRevived(c.ctx(), c.brokerLog(), dir)
	if damage != nil && !isArchiveDamaged(damage) {
		return damage
	}
	const nothing = "The log has none of the messages that the archive records as erased. To erase others, select them by --id, --key or --header."
	if request.DryRun {
		return errors.Join(c.showErasure(api.Erasure{Messages: found.Intact, Finished: true}, request, nothing), damage)
	}
	if !yes && found.Intact > 0 {
		if err := c.requireTerminal(); err != nil {
			return err
		}
		if err := c.confirm(fmt.Sprintf("Erase %d messages again that the archive records as erased?", found.Intact)); err != nil {
			return err
		}
	}
	erasure, err := c.brokerLog().EraseRevived(c.ctx(), found, request.Reason)
	if err != nil {
		return withInterruptionNote(err, "the erasure is incomplete", "run the command again to finish it")
	}
	return errors.Join(c.showErasure(erasure, request, nothing), damage)
}

// showErasure prints the result of an erasure. The last argument is the explanation to print if no message matched.
func (c *call) showErasure(result api.Erasure, request api.EraseRequest, nothing string) error {
	return c.show(result, func(t *table) {
		if request.DryRun {
			t.row(pluralize(result.Messages, "message") + " would be erased")
		} else {
			t.row(fmt.Sprintf("%s erased, %d removed from queues", pluralize(result.Messages, "message"), result.Purged))
		}
		if result.Messages == 0 && result.Archived == 0 && uncountedArchivePath(&result) == "" {
			t.row(nothing)
		}
		if result.Snapshots > 0 {
			t.row("That includes " + pluralize(result.Snapshots, "snapshot") + " with their data")
		}
		if result.Archived > 0 {
			t.row(fmt.Sprintf("%d more were only in the archive", result.Archived))
		}
		if result.Effects != nil {
			erasureEffectRows(t, result.Effects, request.WithEffects)
		}
		if result.Remains != nil {
			for _, place := range result.Remains.Places {
				t.row(place.Detail)
			}
		}
	})
}

// uncountedArchivePath returns the locations of the continuous and nightly archives in which the erasure also affects messages
// that the result's counts leave out, or "".
func uncountedArchivePath(result *api.Erasure) string {
	var locations []string
	if result.Remains != nil {
		for _, place := range result.Remains.Places {
			if place.Kind == "archive" && place.Name != "" {
				locations = append(locations, place.Name)
			}
		}
	}
	return strings.Join(locations, " or ")
}

func erasureEffectRows(t *table, effects *api.ErasureEffects, included bool) {
	const shown = 20
	switch {
	case included && !effects.Complete:
		t.row(fmt.Sprintf("At least %d of them were caused by the selected messages:", effects.Count))
	case included:
		t.row(fmt.Sprintf("%d of them were caused by the selected messages:", effects.Count))
	case effects.Complete:
		t.row(fmt.Sprintf("They caused %d more, which --with-effects erases too:", effects.Count))
	default:
		t.row(fmt.Sprintf("They caused at least %d more, which --with-effects erases too:", effects.Count))
	}
	for _, m := range effects.Messages[:min(len(effects.Messages), shown)] {
		t.row(fmt.Sprintf("  message %d in %s", m.MessageID, m.Channel))
	}
	if effects.Count > shown {
		t.row("  and others; -o json lists up to 1000")
	}
}

// eraseInLog erases messages at the broker, and shows the progress.
func (c *call) eraseInLog(request api.EraseRequest) (api.Erasure, error) {
	var last api.Erasure
	step := "erasing"
	if request.DryRun {
		step = "counting"
	}
	progress, done := showCounter(step)
	defer done()
	lines := progressLines{to: c.cmd.ErrOrStderr(), printed: time.Now()}
	erasure, err := c.broker.Erase(c.ctx(), request, func(e api.Erasure) {
		progress(int(e.Messages - last.Messages))
		last = e
		lines.printf("%s: %d messages, at position %d of %d", step, e.Messages, min(e.Next, e.End), e.End)
	})
	if !request.DryRun {
		err = withInterruptionNote(err, pluralize(last.Messages, "message")+" erased", batchInFlight, "run the command again for the others")
	}
	if err != nil && last.Messages > 0 && !request.DryRun {
		err = fmt.Errorf("%d messages erased, repeat the command for the others: %w", last.Messages, err)
	}
	return erasure, err
}
