package literal

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	dateTimePattern         = regexp.MustCompile(`^(\d{4})[-/](\d\d?)[-/](\d\d?)(?:(?:T| +)(\d\d?:\d\d)(:\d\d(?:[.,]\d+)?)?)? *(Z|UTC|GMT|[+-]\d\d(?::?\d\d)?)?$`)
	yearLastDatePattern     = regexp.MustCompile(`^\d\d?[-/.]\d\d?[-/.]\d\d`)
	zoneAbbreviationPattern = regexp.MustCompile(`:\d\d *[A-Z]{3,5}$`)
)

// Time parses RFC 3339 and its short forms: a space for the T, and no seconds, time of day or offset. Without an
// offset the time is in zone, whose clocks must show it exactly once. A date alone is the start of that day.
func Time(text string, zone *time.Location) (time.Time, error) {
	if t, err := time.Parse(time.RFC3339Nano, text); err == nil {
		return t, nil
	}
	t, cause := parseShortTime(strings.ToUpper(strings.TrimSpace(text)), zone)
	if cause != "" {
		return t, fmt.Errorf("must be a time such as 2006-01-02T15:04:05Z or 2006-01-02, not %.100q: %s", text, cause)
	}
	return t, nil
}

func parseShortTime(text string, zone *time.Location) (t time.Time, cause string) {
	if len(text) > maxQuantityLength {
		return t, "it is too long"
	}
	m := dateTimePattern.FindStringSubmatch(text)
	switch {
	case m == nil && yearLastDatePattern.MatchString(text):
		return t, "the order of day and month is ambiguous"
	case m == nil && zoneAbbreviationPattern.MatchString(text):
		return t, "zone abbreviations are ambiguous, so use an offset such as +01:00"
	case m == nil, m[4] == "" && strings.HasPrefix(m[6], "-"):
		return t, "it is neither RFC 3339 nor a short form of it"
	}
	layout := "2006-1-2 "
	clock := m[4] + m[5]
	if m[4] != "" {
		layout += "15:04"
	}
	if m[5] != "" {
		layout += ":05"
	}
	wall, err := time.Parse(layout, strings.Join(m[1:4], "-")+" "+clock)
	if err != nil {
		return t, "there is no such date or time of day"
	}
	if m[6] == "" {
		return inZone(wall, zone, clock == "")
	}
	hhmm := 0
	if m[6][0] == '+' || m[6][0] == '-' {
		hhmm, _ = strconv.Atoi((strings.ReplaceAll(m[6], ":", "") + "00")[:5]) // cannot fail: the regexp matched digits
	}
	if size := max(hhmm, -hhmm); size >= 2400 || size%100 >= 60 {
		return t, "there is no such offset"
	}
	return wall.Add(-time.Duration(hhmm/100*60+hhmm%100) * time.Minute), ""
}

// inZone converts a wall-clock time in the given time zone to an instant.
func inZone(wall time.Time, zone *time.Location, dateOnly bool) (t time.Time, cause string) {
	withOffsetOf := func(near time.Time) (time.Time, bool) {
		_, assumed := near.In(zone).Zone()
		at := wall.Add(-time.Duration(assumed) * time.Second).In(zone)
		_, actual := at.Zone()
		return at, actual == assumed
	}
	first, firstExists := withOffsetOf(wall.Add(-day))
	second, secondExists := withOffsetOf(wall.Add(day))
	switch {
	case secondExists && !firstExists:
		return second, ""
	case dateOnly, first.Equal(second), firstExists && !secondExists:
		return first, ""
	case firstExists:
		return t, fmt.Sprintf("the clocks show it twice that day, so add the offset %s or %s", first.Format("-07:00"), second.Format("-07:00"))
	default:
		return t, "the clocks skip it that day"
	}
}

var (
	lowercaseWordPattern = regexp.MustCompile(`[a-z]+`)
	zoneCaseExceptions   = []string{"UTC", "GMT", "US", "of", "es", "au", "McMurdo", "DumontDUrville"} // words in zone names that are not in title case
)

// Zone returns the IANA time zone with a name in any case, such as utc or america/new_york. "" is UTC.
func Zone(name string) (*time.Location, error) {
	bare := strings.ReplaceAll(strings.TrimSpace(name), " ", "_")
	if len(bare) <= maxQuantityLength && !strings.EqualFold(bare, "Local") {
		title := lowercaseWordPattern.ReplaceAllStringFunc(strings.ToLower(bare), func(word string) string {
			return Keyword(strings.ToUpper(word[:1])+word[1:], zoneCaseExceptions...)
		})
		for _, spelling := range []string{bare, title, strings.ToUpper(bare)} {
			if zone, err := time.LoadLocation(spelling); err == nil {
				return zone, nil
			}
		}
	}
	return nil, invalidValueError("the name of a time zone, such as Europe/Berlin or UTC", name, "")
}
