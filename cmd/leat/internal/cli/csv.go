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
	"leat/eventstore"
)

// csvExport is the output of a command with -o csv.
type csvExport struct {
	*spreadsheet.Writer
	cmd       *cobra.Command
	countRows func(int)
	allPages  bool   // the command is repeated for each page
	nextFlag  string // with nextValue, it selects the next page; "" after the last one
	nextValue string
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
	if limit := cmd.Flags().Lookup("limit"); limit != nil && !limit.Changed && limit.DefValue != "0" {
		_ = limit.Value.Set("1000") // the largest page
	}
	run, out := cmd.RunE, rawUnlessTerminal(cmd.OutOrStdout())
	c.csv = &csvExport{Writer: spreadsheet.NewWriter(out), cmd: cmd, countRows: func(int) {}}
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

// eachPage runs a command. With -o csv and without --limit, it does so again for each further page.
func (c *call) eachPage(do func(*call) error) error {
	if c.csv == nil || c.cmd.Flags().Changed("limit") {
		return do(c)
	}
	for c.csv.allPages = true; ; {
		if err := do(c); err != nil || c.csv.nextFlag == "" {
			return err
		}
		if err := c.cmd.Flags().Lookup(c.csv.nextFlag).Value.Set(c.csv.nextValue); err != nil {
			return err
		}
	}
}

// showCSV writes the items of a result, and notes where the next page begins.
func (p printer) showCSV(result any) error {
	x, notes := p.csv, append(cutsOf(result), omissionsOf(result)...)
	if x.nextFlag, x.nextValue = nextPageOf(result); x.allPages && x.cmd.Flags().Lookup(x.nextFlag) != nil {
		notes = slices.DeleteFunc(notes, func(note string) bool { return strings.HasSuffix(note, "--"+x.nextFlag+" "+x.nextValue) })
	} else {
		x.nextFlag = ""
	}
	rows := x.rowsOf(result)
	if err := x.Write(rows); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	x.countRows(reflect.ValueOf(rows).Len())
	p.reportIncomplete(notes...)
	return nil
}

func nextPageOf(result any) (flag, value string) {
	if page, ok := result.(api.StreamPage); ok && page.Next < page.End {
		return "from", page.Next.String()
	}
	if page, ok := result.(api.KeyPage); ok && page.Next > 0 {
		return "from", fmt.Sprint(page.Next)
	}
	if cursor := resultField[string](result, "NextCursor"); cursor != "" {
		return "cursor", cursor
	}
	return "", ""
}

// traceRow is an event of one message in a lineage.
type traceRow struct {
	MessageID eventstore.MessageID `json:"messageId"`
	api.Event
}

// rowsOf returns the slice that holds the items of a result.
func (x *csvExport) rowsOf(result any) any {
	switch r := result.(type) {
	case *api.Event:
		return []api.Event{*r}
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
	for _, r := range resultTypesByCommand[canonicalCommandPath(x.cmd)] {
		if r.goType == list.Type() {
			return list.FieldByNameFunc(func(name string) bool { return strings.EqualFold(name, r.itemsField) }).Interface()
		}
	}
	return result // the command has made the rows itself
}
