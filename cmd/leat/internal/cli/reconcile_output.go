package cli

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"reflect"
	"slices"
	"time"

	"leat/api"
)

// reconcileOutput prints a reconciliation without holding its lists of differences in memory. Table and --field output
// is printed page by page. JSON output is a single object, so its lists are buffered, spilling to temporary files.
type reconcileOutput struct {
	printer
	selectsFromList bool // --field selects from the list of missing, repeated or late messages
	headerPrinted   bool // the table header has been printed
	spools          [3]spool
}

func (c *call) reconcileOutput() (*reconcileOutput, error) {
	out := &reconcileOutput{printer: c.printer}
	if c.field != nil {
		path, err := c.field.path(reflect.TypeFor[api.Reconciliation]())
		if err != nil {
			return nil, err
		}
		out.selectsFromList = slices.Contains(differenceNames[:], path[0])
	}
	return out, nil
}

func (o *reconcileOutput) writePage(page *api.Reconciliation) error {
	switch {
	case o.csv != nil:
		return o.writeCSV(page)
	case o.selectsFromList:
		return o.show(page, nil)
	case o.field != nil:
		return nil
	case !o.machineReadable:
		return o.printRows(page)
	}
	for i, list := range differencesOf(page) {
		if len(list) == 0 {
			continue
		}
		text, err := api.Marshal(list)
		if err != nil {
			return err
		}
		text[0] = ','
		if o.spools[i].empty() {
			text = text[1:]
		}
		if err := o.spools[i].write(text[:len(text)-1]); err != nil {
			return fmt.Errorf("keep the %s messages for the output: %w", differenceNames[i], err)
		}
	}
	return nil
}

func (o *reconcileOutput) writeCSV(page *api.Reconciliation) error {
	type row struct {
		Kind string `json:"difference"`
		api.ReconciledMessage
	}
	var rows []row
	for i, list := range differencesOf(page) {
		for _, m := range list {
			rows = append(rows, row{differenceNames[i], m})
		}
	}
	return o.show(rows, nil)
}

// printRows prints one page as table rows. Column widths are fixed, because later pages are not known yet.
func (o *reconcileOutput) printRows(page *api.Reconciliation) error {
	var text bytes.Buffer
	row := func(cells ...any) {
		fmt.Fprintf(&text, "%-*v  %-*v  %-10v  %-10v  %v\n", max(7, len(page.To.String())), cells[0], len(cellText(page.AsOf)), cells[1], cells[2], cells[3], cells[4])
	}
	for i, list := range differencesOf(page) {
		for _, m := range list {
			if !o.headerPrinted {
				o.headerPrinted = true
				row("MESSAGE", "TIME", "STATE", "DIFFERENCE", "EFFECTS")
			}
			effects := cmp.Or(api.FormatCauses(m.Effects), emptyCell)
			if differenceNames[i] == "late" {
				effects += " after " + time.Duration(m.Took).Round(time.Millisecond).String()
			}
			row(m.MessageID, cellText(m.PublishedAt), m.State, differenceNames[i], effects)
		}
	}
	_, err := o.out.Write(text.Bytes())
	return err
}

func (o *reconcileOutput) end(total *reconcileTotal) error {
	if total.Dropped {
		o.completeness.add(cutByRetention)
	}
	switch {
	case o.csv != nil: // the summary says what was not checked
		if total.Dropped || total.Behind != "" || total.Undecided > 0 {
			o.reportIncomplete("some messages of the period could not be checked; -o table says why")
		}
		return printer{out: o.errOut, errOut: o.errOut}.show(total.Reconciliation, total.writeTable)
	case o.selectsFromList:
		return nil
	case o.headerPrinted:
		fmt.Fprintln(o.out)
		fallthrough
	case o.field != nil || !o.machineReadable:
		return o.show(total.Reconciliation, total.writeTable)
	}
	rest, err := api.Marshal(total.Reconciliation)
	if err != nil {
		return err
	}
	var pieces []io.Reader
	for i, name := range differenceNames {
		opening := []byte(`"` + name + `":[`)
		n := bytes.Index(rest, opening) + len(opening)
		pieces = append(pieces, bytes.NewReader(rest[:n]), o.spools[i].reader())
		rest = rest[n:]
	}
	_, err = io.Copy(o.out, io.MultiReader(append(pieces, bytes.NewReader(append(rest, '\n')))...))
	return err
}

func (o *reconcileOutput) close() {
	for i := range o.spools {
		o.spools[i].close()
	}
}
