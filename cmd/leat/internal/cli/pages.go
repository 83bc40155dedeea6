package cli

import (
	"reflect"
	"slices"

	"github.com/spf13/cobra"

	"leat/api"
)

// useLargestPages raises the default limit of a command that reads all pages.
func useLargestPages(cmd *cobra.Command) {
	dryRun, _ := cmd.Flags().GetBool("dry-run") // false if the command has no such flag
	switch limit := cmd.Flags().Lookup("limit"); {
	case limit == nil || limit.Changed:
	case dryRun: // the preview of a recall is one long page
		_ = limit.Value.Set("100000") // the flag is a number
	case limit.DefValue != "0":
		_ = limit.Value.Set("1000")
	}
}

// readsAllPages reports whether a command shows the whole of a list that has pages like this one. It does for CSV, and for a
// --field of the items, unless there is a --limit.
func (c *call) readsAllPages(page any) bool {
	return (c.csv != nil || c.field != nil && c.field.selectsItemsOf(page)) && !c.cmd.Flags().Changed("limit")
}

// showPages shows a list that the broker returns in pages: all of them from start on, or only the first. read returns a page and
// the start of the next one, which is zero after the last.
func showPages[Page any, Start comparable](c *call, start Start, read func(Start) (Page, Start, error), people func(*table, Page)) error {
	var end Start
	for rows := 0; ; {
		page, next, err := read(start)
		allPages := c.readsAllPages(page)
		if err != nil && allPages {
			return withInterruptionNote(err, "the export is incomplete, with "+pluralize(rows, "row"), "run the command again for a whole file")
		} else if err != nil {
			return err
		}
		items := reflect.ValueOf(rowsOf(c.cmd, page)).Len()
		if !allPages || next == end {
			if next != end && c.endsBelowLimit(page, items) {
				c.completeness.add(cutByBroker)
			}
			return c.show(page, func(t *table) { people(t, page) })
		}
		if c.field != nil {
			c.field.keepsBinaryExact = false // no value is the whole output
		}
		c.completeness.add(slices.DeleteFunc(cutReasons(page), func(reason string) bool { return reason == cutByLimit })...)
		if err := c.showPage(page, nil); err != nil {
			return err
		}
		rows += items
		start = next
	}
}

// endsBelowLimit reports whether the broker has ended a page before the user's --limit did, as it does after many bytes.
func (c *call) endsBelowLimit(page any, items int) bool {
	if key, ok := page.(api.KeyPage); ok { // missing versions count towards its limit
		for _, gap := range key.Gaps {
			items += int(gap.To-gap.From) + 1
		}
	}
	limit, _ := c.cmd.Flags().GetInt("limit") // every list with pages has the flag
	return c.cmd.Flags().Changed("limit") && items < limit && (c.field == nil || c.field.selectsItemsOf(page))
}
