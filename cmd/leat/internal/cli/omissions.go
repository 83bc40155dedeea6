package cli

import (
	"fmt"
	"reflect"

	"leat/api"
	"leat/eventstore/domain"
)

// reportIncomplete says what a result lacks. It writes to stderr, so that the notes reach the user in every output format,
// and past a pipe.
func (p printer) reportIncomplete(notes ...string) {
	for _, note := range notes {
		if p.csv != nil {
			p.csv.Lacks(note)
		}
		if p.completeness.isNew(note) {
			fmt.Fprintln(p.errOut, "leat: incomplete:", terminalSafe(note))
		}
	}
}

// omissionsOf returns what the broker says that it has left out of a result.
func omissionsOf(result any) (notes []string) {
	for _, o := range resultField[[]api.Omission](result, "Omitted") {
		notes = append(notes, omissionText(o))
	}
	return notes
}

func omissionText(o api.Omission) string {
	if o.Parameter == "" {
		return o.Detail
	}
	return fmt.Sprintf("%s See --%s.", o.Detail, o.Parameter)
}

// reportNextPage says how to get the page after a result, if there is one.
func (p printer) reportNextPage(result any) {
	if flag := nextPageFlag(result); flag != "" {
		p.reportIncomplete("there are more: " + flag)
	}
}

// nextPageFlag returns the flag that asks for the page after a result, or "".
func nextPageFlag(result any) string {
	switch r := result.(type) {
	case api.Reconciliation, *api.Reconciliation: // the command reads all pages
	case api.StreamPage:
		if r.Next < r.End {
			return fmt.Sprintf("--from %d", r.Next)
		}
	case api.KeyPage:
		if r.Next > 0 {
			return fmt.Sprintf("--from %d", r.Next)
		}
	default:
		if cursor := resultField[string](result, "NextCursor"); cursor != "" {
			return "--cursor " + cursor
		}
	}
	return ""
}

// cutsOf says where a limit or a gap of the log has cut a result short, apart from further pages. A table says that in
// its last rows.
func cutsOf(result any) (notes []string) {
	add := func(cut bool, format string, args ...any) {
		if cut {
			notes = append(notes, fmt.Sprintf(format, args...))
		}
	}
	add(resultField[bool](result, "Truncated"), "some messages or events are left out; -o table says which")
	for _, gap := range resultField[[][2]domain.Position](result, "Missing") {
		add(true, "positions %d to %d are missing from the log", gap[0], gap[1])
	}
	switch r := result.(type) {
	case api.Reconciliation, *api.Reconciliation:
		return nil // its summary says what was not checked
	case api.Found:
		add(r.Searched > r.From, "stopped at the --limit: %s", searchedRangeText(r))
	case api.KeyPage:
		add(len(r.Gaps) > 0, "some versions are missing; -o table says which")
	case api.DeadLetterGroups:
		add(!r.Complete, "there are more: only %d dead letters were counted", r.Messages)
	}
	return notes
}

// resultField returns a field that many results share, or its zero value. Going by the name covers new results too.
func resultField[T any](result any, name string) (value T) {
	if v := reflect.Indirect(reflect.ValueOf(result)); v.Kind() == reflect.Struct {
		if field := v.FieldByName(name); field.IsValid() {
			value, _ = reflect.TypeAssert[T](field)
		}
	}
	return value
}
