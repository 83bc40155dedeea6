package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/brokerlog"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/queries"
)

func archiveCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "archive",
		Short: "Append new log events to a compressed archive",
		Long: "Write the events that the archive does not have yet to compressed files, and write a manifest.json with the\n" +
			"digests of the files and of the log's chain. The command seals the log first. For each file, the log gets an\n" +
			"event log.archived. leat log --archive reads the archive. Its files may have both formats:\n\n" +
			"  ndjson   the lines of leat log, compressed with zstd\n" +
			"  parquet  a table for DuckDB or Spark, with a column for each field of an event\n\n" +
			"A single run is an export. From the second run on, the archive counts as a nightly one: log retention keeps the\n" +
			"events that it lacks, and each run finishes the erasures that have yet to reach it.",
		Example: `  leat archive --to /backup/leat
  leat archive --to s3://backup/leat-tables --format parquet
  leat archive --forget /backup/leat
  leat log --archive /backup/leat --channel orders --since 2026-01-01T00:00:00Z`,
	}
	to := cmd.Flags().String("to", "", "directory of the archive, or s3://bucket/prefix")
	name := cmd.Flags().String("format", "", "format of the new files: ndjson or parquet (default: the format of the archive's last file, or ndjson in a new archive)")
	index := cmd.Flags().Bool("index", false, "only add the indexes and filters that files lack, such as those of earlier releases; needs no broker, and may run beside one")
	repair := cmd.Flags().Bool("repair", false, "read all files, and write the damaged ones again if the log still has their events")
	takeover := cmd.Flags().Bool("takeover", false, "only declare that the broker's restored database replaces its original, takes over its mirrors and archives, and repeats "+
		"the erasures and revocations that the broker's archive records; with --to, take over just that archive")
	forget := cmd.Flags().String("forget", "", "only give up the nightly archive with this location or ID, so that retention and erasures no longer wait for it")
	cmd.RunE = c.withBroker(func(c *call) error {
		if cmd.Flags().Changed("forget") {
			return c.forgetArchive(*forget)
		}
		if *takeover {
			return c.takeOverArchive(*to)
		}
		if *to == "" {
			return usageErrorf(cmd, "name the folder of the archive with --to")
		}
		if *repair && (*index || cmd.Flags().Changed("format")) {
			return usageErrorf(cmd, "--repair takes no --index or --format: it repairs indexes too, and keeps the format of each file")
		} else if *repair {
			return c.repairArchive(*to)
		}
		if *index {
			return c.indexArchive(*to)
		}
		format, err := archiveFormat(cmd, *name)
		if err != nil {
			return err
		}
		return c.writeArchive(*to, format)
	})
	return cmd
}

func (c *call) brokerLog() brokerlog.Log { return brokerlog.Log{Broker: c.broker} }

func (c *call) takeOverArchive(dir string) error {
	if slices.ContainsFunc([]string{"format", "index", "repair"}, c.cmd.Flags().Changed) || dir == "" && c.cmd.Flags().Changed("to") {
		return usageErrorf(c.cmd, "--takeover takes no --format, --index or empty --to, and no --repair")
	}
	if dir != "" {
		if err := archive.TakeOver(c.ctx(), c.brokerLog(), dir); err != nil {
			return err
		}
		return c.printResult(archive.Manifest{Files: []archive.File{}}, "the archive now belongs to this database")
	}
	return c.takeOver()
}

// archiveFormat returns the format of --format. "" means the format of the archive's last
// file.
func archiveFormat(cmd *cobra.Command, name string) (archive.Format, error) {
	if !cmd.Flags().Changed("format") {
		return "", nil
	}
	format, err := archive.ParseFormat(literal.Keyword(name, string(archive.NDJSON), string(archive.Parquet)))
	if err != nil {
		return "", usageErrorf(cmd, "--format must be %s or %s", archive.NDJSON, archive.Parquet)
	}
	return format, nil
}

// readArchive writes the selected events of an archive.
func readArchive(c *call, dir string, f client.EventsFilter, lines bool) error {
	left := f.Limit
	notes := c.droppedBeforeArchive(dir, &f)
	defer func() { c.reportIncomplete(notes...) }()
	visit := func(e *api.Event, line []byte) (more bool, err error) {
		if !eventMatches(&f, e) {
			return true, nil
		}
		if lines {
			_, err = c.out.Write(append(slices.Clone(line), '\n'))
		} else {
			err = c.printEvent(e)
		}
		left--
		if left == 0 {
			notes = append(notes, fmt.Sprintf("stopped at the --limit: --from %d reads on", e.Position+1))
		}
		return left != 0, err
	}
	var damage []error
	wanted := archive.Filter{
		From: f.From, To: f.To, Since: f.Since, Until: f.Until, Kinds: f.Kinds, MessageID: f.MessageID,
		Channel: f.Channel, Actor: f.Actor, RoutingKey: *cmp.Or(f.RoutingKey, new("")), DedupID: f.DedupID,
	}
	err := archive.Search(c.ctx(), dir, wanted, visit)
	for e := new(domain.Error); errors.As(err, &e) && e.Code == domain.ArchiveDamaged; { // go on after a damaged file
		damage = append(damage, err)
		wanted.From = e.First
		err = archive.Search(c.ctx(), dir, wanted, visit)
	}
	if err = errors.Join(append(damage, err)...); err == nil && left == f.Limit && !c.machineReadable {
		c.reportEmpty("events")
	}
	return err
}

// droppedBeforeArchive says if the archive begins after the filter's start. Reading the archive reports its errors.
func (c *call) droppedBeforeArchive(dir string, f *client.EventsFilter) []string {
	reader, err := archive.NewReader(c.ctx(), dir)
	if err != nil {
		return nil
	}
	omitted, _ := queries.OfArchive(reader).Dropped(c.ctx(), max(f.From, domain.Position(f.MessageID)), f.Since)
	page := api.EventPage{Omitted: omitted}
	c.noteCuts(page)
	return omissionsOf(page)
}

// eventMatches applies the filter to an event, except for the positions. The broker does the
// same in SQL.
func eventMatches(f *client.EventsFilter, e *api.Event) bool {
	return (f.Since.IsZero() || !e.At.Before(f.Since)) &&
		(f.Until.IsZero() || e.At.Before(f.Until)) &&
		(f.Channel == "" || e.Channel == f.Channel) &&
		(len(f.Kinds) == 0 || slices.Contains(f.Kinds, domain.Kind(e.Kind))) &&
		(f.Actor == "" || eventstore.IsActor(e.Actor, f.Actor)) &&
		(f.RoutingKey == nil || (e.RoutingKey != nil && *e.RoutingKey == *f.RoutingKey)) &&
		(f.DedupID == "" || dedupIDOf(e) == f.DedupID) &&
		(f.MessageID == 0 || refersToMessage(e, f.MessageID))
}

func dedupIDOf(e *api.Event) string {
	var data struct {
		DedupID string `json:"dedupId"`
	}
	_ = json.Unmarshal(e.Data, &data) // an event without data has no id
	return data.DedupID
}

func refersToMessage(e *api.Event, id domain.MessageID) bool {
	return slices.Contains(e.Messages, id) || slices.ContainsFunc(e.Ranges, func(r [2]domain.MessageID) bool {
		return r[0] <= id && id <= r[1]
	})
}
