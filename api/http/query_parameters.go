package httpapi

import (
	"cmp"
	"errors"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// queryValues holds a request's query parameters, already checked for unknown names and for repeats of non-list parameters.
// Its methods record parse errors in the err field instead of returning them.
type queryValues struct {
	raw url.Values
	err error
}

// parameterNames lists the parameters in an error message.
func parameterNames(known []parameter) string {
	if len(known) == 0 {
		return "; it takes none"
	}
	list := make([]string, len(known))
	for i, p := range known {
		list[i] = p.name
	}
	return "; the parameters are " + strings.Join(list, ", ")
}

func readQuery(raw string, op operation) (queryValues, error) {
	given, err := url.ParseQuery(raw)
	if err != nil {
		return queryValues{}, domain.NewError(domain.InvalidRequest, "The query is malformed: %v.", err)
	}
	for name, list := range given {
		i := slices.IndexFunc(op.query, func(p parameter) bool { return p.name == name })
		if i < 0 && op.ignoresUnknownQuery {
			continue
		}
		if i < 0 {
			e := domain.NewError(domain.UnknownField, "is not a query parameter here%s", parameterNames(op.query))
			e.Field = name
			return queryValues{}, e
		}
		if len(list) > 1 && op.query[i].goType.Kind() != reflect.Slice {
			return queryValues{}, invalidFieldError(name, "is given twice")
		}
	}
	return queryValues{raw: given}, nil
}

// has reports whether the request has the parameter, even if it is empty.
func (v *queryValues) has(name string) bool { return v.raw.Has(name) }

func (v *queryValues) text(name string) string { return v.raw.Get(name) }

// nonEmptyText returns the value of a filter parameter. It rejects an empty value as ambiguous.
func (v *queryValues) nonEmptyText(name string) string {
	text := v.text(name)
	if v.has(name) && text == "" {
		v.addError(name, "must not be empty")
	}
	return text
}

// keyword returns a query parameter that has fixed choices, with its spelling normalized, or "" if it is absent. An
// empty value is recorded as an error.
func (v *queryValues) keyword(name string, choices ...string) string {
	return literal.Keyword(v.nonEmptyText(name), choices...)
}

// optionalText returns nil if the request does not have the parameter. The empty text is a value, such as a routing key.
func (v *queryValues) optionalText(name string) *string {
	if !v.has(name) {
		return nil
	}
	text := v.text(name)
	return &text
}

func (v *queryValues) addError(name, format string, args ...any) {
	v.err = errors.Join(v.err, invalidFieldError(name, format, args...))
}

// addParseError records a parse error in v.err, attributing it to the named query parameter.
func (v *queryValues) addParseError(name string, err error) {
	if e, ok := errors.AsType[*domain.Error](err); ok {
		named := *e
		named.Field = name
		err = &named
	}
	v.err = errors.Join(v.err, err)
}

// boolean returns a boolean. A parameter without a value is true.
func (v *queryValues) boolean(name string, otherwise bool) bool {
	if !v.has(name) {
		return otherwise
	}
	on, err := literal.Bool(cmp.Or(v.text(name), "true"))
	if err != nil {
		v.addError(name, "%v", err)
		return otherwise
	}
	return on
}

func (v *queryValues) number(name string) int64 {
	if !v.has(name) {
		return 0
	}
	n, err := literal.Int(v.text(name))
	if err != nil {
		v.addError(name, "%v", err)
	}
	return n
}

// numberUpTo returns a number from 1 to most, or 0 if the request has none.
func (v *queryValues) numberUpTo(name string, most int64) int64 {
	n := v.number(name)
	if v.has(name) && (n < 1 || n > most) {
		v.addError(name, "must be from 1 to %d", most)
		return 0
	}
	return n
}

// duration returns a duration greater than 0, or 0 if the request has none.
func (v *queryValues) duration(name string) time.Duration {
	if !v.has(name) {
		return 0
	}
	d, err := literal.Duration(v.text(name))
	if err != nil {
		v.addError(name, "%v", err)
	} else if d <= 0 {
		v.addError(name, "must be a duration greater than 0s, such as 250ms, 5s or 1h30m")
	}
	return d
}

func (v *queryValues) limit(most int64) int { return int(v.numberUpTo("limit", most)) }

// position returns a position greater than 0, or 0 if the request has none.
func (v *queryValues) position(name string) domain.Position {
	if !v.has(name) {
		return 0
	}
	p, err := literal.Int(v.text(name))
	if err != nil || p <= 0 {
		v.addError(name, "must be a position of the log: a number greater than 0")
		return 0
	}
	return domain.Position(p)
}

func (v *queryValues) time(name string) time.Time {
	if !v.has(name) {
		return time.Time{}
	}
	t, err := literal.Time(v.text(name), time.UTC)
	if err != nil {
		v.addError(name, "%v%s", err, unescapedPlusHint(v.text(name)))
	}
	return t
}

// parseStreamStart parses a start position in a stream: earliest, latest, an offset or a time. "" means latest.
func parseStreamStart(from string, epoch domain.Position) (domain.Start, error) {
	start := domain.Start{Epoch: epoch}
	switch literal.Keyword(from, "earliest", "latest") {
	case "", "latest":
		return start, nil
	case "earliest":
		start.Kind = domain.StartEarliest
		return start, nil
	}
	if offset, err := literal.Int(from); err == nil && offset >= 0 {
		start.Kind = domain.StartOffset
		start.Offset = domain.Offset(offset)
		return start, nil
	}
	at, err := literal.Time(from, time.UTC)
	if err != nil {
		return start, invalidFieldError("from", "is neither earliest, latest nor an offset, so it %v%s", err, unescapedPlusHint(from))
	}
	start.Kind = domain.StartTime
	start.Time = at
	return start, nil
}

// unescapedPlusHint returns a hint for a timestamp whose unescaped + was decoded as a space.
func unescapedPlusHint(text string) string {
	if strings.Contains(text, " ") {
		return " (in a URL, write + as %2B)"
	}
	return ""
}
