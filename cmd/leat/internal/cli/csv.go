package cli

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/spreadsheet"
	"leat/eventstore/domain"
)

// csvExport is the output of a command with -o csv.
type csvExport struct {
	*spreadsheet.Writer
	cmd       *cobra.Command
	countRows func(int)
}

// listsThings reports whether a command's result is a table. Commands that change something have none.
func listsThings(command string) bool {
	switch command {
	case "log", "key show", "reconcile":
		return true
	case "publish", "poll", "config apply":
		return false
	}
	return slices.ContainsFunc(resultTypesByCommand[command], func(r resultType) bool { return r.itemsField != "" })
}

// prepareCSV makes a command write CSV, or refuses that before the command has changed anything.
func (c *cli) prepareCSV(cmd *cobra.Command) error {
	if !listsThings(canonicalCommandPath(cmd)) || c.field != nil || cmd.Flags().Changed("proof") {
		return usageErrorf(cmd, "-o csv is for commands that list things, such as leat log, find and peek, and does not go with --field or --proof")
	}
	useLargestPages(cmd)
	run := cmd.RunE
	out := rawUnlessTerminal(cmd.OutOrStdout())
	c.csv = &csvExport{Writer: spreadsheet.NewWriter(out), cmd: cmd, countRows: func(int) {}}
	if c.output == semicolonOutput {
		c.csv.Writer = spreadsheet.NewSemicolonWriter(out)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if out != cmd.OutOrStdout() && cmd.Name() != "find" && cmd.Name() != "reconcile" { // on a terminal the rows show the progress, and these have a bar
			var done func()
			c.csv.countRows, done = showCounter("exporting", progressbar.OptionShowCount(), progressbar.OptionThrottle(progressInterval))
			defer done()
		}
		err := run(cmd, args)
		if _, verdict := errors.AsType[*exitError](err); verdict { // such as that nothing was found
			return cmp.Or(c.csv.End(nil), err)
		}
		return c.csv.End(err)
	}
	return nil
}

// writeRows writes the items of a result as CSV, and reports what is missing among them.
func (p printer) writeRows(result any) error {
	if err := p.csv.writeItems(rowsOf(p.csv.cmd, result)); err != nil {
		return err
	}
	p.reportIncomplete(cutsOf(result)...)
	p.reportIncomplete(omissionsOf(result)...)
	return nil
}

// writeItems writes and counts a row for each item of a slice.
func (x *csvExport) writeItems(items any) error {
	if err := x.Write(items); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	x.countRows(reflect.ValueOf(items).Len())
	return nil
}

// traceRow is an event of one message in a lineage.
type traceRow struct {
	MessageID domain.MessageID `json:"messageId"`
	api.Event
}

// rowsOf returns the slice that holds the items of a result.
func rowsOf(cmd *cobra.Command, result any) any {
	switch r := result.(type) {
	case api.KeyPage:
		return r.Messages
	case api.Lineage:
		var rows []traceRow
		for _, m := range r.Messages {
			for _, e := range m.Events {
				rows = append(rows, traceRow{m.MessageID, e})
			}
		}
		return rows
	}
	list := reflect.Indirect(reflect.ValueOf(result))
	for _, r := range resultTypesByCommand[canonicalCommandPath(cmd)] {
		if r.goType == list.Type() {
			return list.FieldByNameFunc(func(name string) bool { return strings.EqualFold(name, r.itemsField) }).Interface()
		}
	}
	return result // the command has made the rows itself
}
