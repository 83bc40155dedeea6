package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/netresearch/go-cron"

	"leat/eventstore/literal"
)

// parser reads expressions as Vixie cron does: if day of month and day of week are both given, one of them is
// enough. It also takes seconds as the first of six fields, and L, W and #.
var parser = cron.MustNewParser(cron.SecondOptional | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow |
	cron.DowOrDom | cron.StepWildcard | cron.StrictDays | cron.Extended)

var macros = map[string]string{
	"@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0",
	"@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@hourly": "0 * * * *",
}

// fullRangeSteps lists, for each of the six cron fields, the step that equals the field's whole range and the single value
// that this step matches. For example, */60 in the minute field means minute 0.
var fullRangeSteps = []struct{ step, value string }{{"60", "0"}, {"60", "0"}, {"24", "0"}, {}, {"12", "1"}, {}}

// fieldsOf splits an expression. A space after a comma does not begin a field.
func fieldsOf(text string) []string {
	text = strings.Join(strings.Fields(text), " ")
	return strings.Fields(cmp.Or(macros[strings.ToLower(text)], strings.ReplaceAll(text, ", ", ",")))
}

const cronFieldsHint = `five fields, for the minute, hour, day of month, month and day of week, such as "0 3 * * *"`

func parseCron(text string) (cron.Schedule, error) {
	fields := fieldsOf(text)
	switch {
	case strings.Contains(text, "="):
		return nil, errors.New("has a time zone: give it as zone")
	case len(fields) > 0 && fields[0][0] == '@':
		return nil, errors.New("must be @hourly, @daily, @weekly, @monthly, @yearly, or fields such as */5 * * * *")
	case len(fields) > len(fullRangeSteps):
		return nil, errors.New("has more than six fields: leave out the year or command")
	case len(fields) < len(fullRangeSteps)-1:
		if at, err := parser.Parse(text); err == nil { // try the text as written, since a trailing comma may end a field
			return at, nil
		}
		return nil, errors.New("must have " + cronFieldsHint)
	}
	for i, full := range fullRangeSteps[len(fullRangeSteps)-len(fields):] {
		if full.step != "" && (fields[i] == "*/"+full.step || fields[i] == full.value+"/"+full.step) {
			fields[i] = full.value
		}
	}
	at, err := parser.Parse(strings.Join(fields, " "))
	if err != nil {
		return nil, fmt.Errorf("is not valid (%w): it must have %s", err, cronFieldsHint)
	}
	return at, nil
}

// zoneLikePattern matches what is meant as a time zone, even if it is no valid one: a place, an abbreviation or an offset.
var zoneLikePattern = regexp.MustCompile(
	`^((?i:africa|america|antarctica|asia|atlantic|australia|etc|europe|indian|pacific|us)/.+|[A-Z]{2,3}T|(UTC|GMT)?[+-]\d\d?(:?\d\d)?)$`)

// trailingZone returns the time zone that some schedulers write after the fields, or "".
func trailingZone(text string) string {
	fields := fieldsOf(text)
	if len(fields) < 2 {
		return ""
	}
	last := fields[len(fields)-1]
	if _, err := parser.Parse("* * * * " + last); err == nil { // a day of the week, such as SAT
		return ""
	}
	if _, err := literal.Zone(last); err == nil {
		return last
	}
	if _, err := parseCron(strings.Join(fields[:len(fields)-1], " ")); err == nil && zoneLikePattern.MatchString(last) {
		return last
	}
	return ""
}

// endsWithYear detects the AWS cron dialect, whose sixth field is a year: if the first field is read as seconds, its ?
// falls outside the day fields.
func endsWithYear(text string) bool {
	fields := fieldsOf(text)
	return len(fields) == 6 && (fields[2] == "?" || fields[4] == "?")
}
