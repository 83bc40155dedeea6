package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"leat/api"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// writeArchive appends the log's new events to an archive.
func (c *call) writeArchive(dir string, format archive.Format) error {
	var at, end atomic.Int64
	done := pollProgress(c.ctx(), "archiving", func(context.Context) (int64, int64, error) { return at.Load(), end.Load(), nil })
	ran, err := archive.Run(c.ctx(), c.brokerLog(), dir, format, func(to, settled domain.Position) {
		at.Store(int64(to))
		end.Store(int64(settled))
	})
	done()
	for _, id := range ran.Replaced {
		fmt.Fprintf(c.errOut, "leat: retention still waits for another archive that was at this location; if it is gone, run leat archive --forget %s\n", terminalSafe(id))
	}
	location, _ := archive.Locate(dir) // the run has checked it
	began := "from now on, log retention keeps the events that this archive lacks; to give it up, run leat archive --forget " + literal.ShellWord(location)
	if err != nil {
		if ran.Began {
			fmt.Fprintln(c.errOut, "leat:", terminalSafe(began))
		}
		return withInterruptionNote(err, "the archive is incomplete, with "+pluralize(ran.Added, "new file"), "run the command again to add the rest")
	}
	return c.show(ran.Manifest, func(t *table) {
		if ran.Added == 0 {
			t.row("the archive holds all of the log already")
		} else {
			t.row("FILE", "EVENTS", "BYTES", "COMPRESSED")
		}
		for _, f := range ran.Manifest.Files[len(ran.Manifest.Files)-ran.Added:] {
			t.row(f.Name, f.Events, f.Bytes, f.Size)
		}
		if ran.Erased > 0 {
			t.row("finished " + pluralize(ran.Erased, "erasure"))
		}
		if ran.Pending > 0 {
			t.row("left for the next run: " + pluralize(ran.Pending, "erasure") + " that had not ended in the log")
		}
		if ran.Began {
			t.row(began)
		}
	})
}

// forgetArchive gives up the nightly archive with an ID or a location.
func (c *call) forgetArchive(which string) error {
	if which == "" || slices.ContainsFunc([]string{"to", "format", "index", "repair", "takeover"}, c.cmd.Flags().Changed) {
		return usageErrorf(c.cmd, "--forget takes the location or the ID of an archive, and no other flag of leat archive")
	}
	status, err := c.broker.Status(c.ctx())
	if err != nil {
		return err
	}
	location, _ := archive.Locate(which) // it may be an ID, or a location on another host
	var found []string
	for _, a := range status.NightlyArchives {
		if which == a.ID || which == a.Location || location == a.Location {
			found = append(found, a.ID)
		}
	}
	if len(found) == 0 {
		return &exitError{exitNoResult, "retention waits for no nightly archive " + terminalSafe(which) + ": leat status lists them"}
	} else if len(found) > 1 {
		return usageErrorf(c.cmd, "several archives were at this location, so name one by its ID, as leat status shows it: %s", strings.Join(found, ", "))
	}
	a, err := c.broker.ForgetNightlyArchive(c.ctx(), found[0])
	if err != nil {
		return err
	}
	if a.PendingErasures > 0 {
		fmt.Fprintf(c.errOut, "leat: the archive still lacks %s; if you keep its files, erase again with leat erase --archive\n", pluralize(a.PendingErasures, "erasure"))
	}
	return c.printResult(archive.Manifest{Files: []archive.File{}}, "retention no longer waits for %s, until leat archive writes to it again", a.Location)
}

func nightlyArchiveText(a *api.NightlyArchive) string {
	text := fmt.Sprintf("%s (%s), up to position %d, last run %s", a.Location, a.ID, a.To, cellText(a.RanAt))
	if a.PendingErasures > 0 {
		text += fmt.Sprintf("; pending erasures: %d", a.PendingErasures)
	}
	return text
}

// unfinishedErasureError returns the exit status of an erasure that has yet to reach nightly archives, or nil.
func unfinishedErasureError(result *api.Erasure) error {
	if len(result.PendingArchives) == 0 {
		return nil
	}
	var commands []string
	for _, a := range result.PendingArchives {
		commands = append(commands, "leat archive --to "+terminalSafe(literal.ShellWord(a.Location)))
	}
	return &exitError{exitRefused, "the erasure is unfinished until the next " + strings.Join(commands, " and the next ")}
}
