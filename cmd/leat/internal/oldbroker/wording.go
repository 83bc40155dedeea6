// Package oldbroker recognizes the errors of released brokers by their wording, where they lack a field for the case.
// No other part of the CLI branches on a broker's wording. To tell a new case apart, give its error a subcode.
package oldbroker

import (
	"regexp"
	"strings"

	"leat/api"
	"leat/eventstore/domain"
)

// wordings has, for each subcode, how brokers up to 1.9.0 word its errors. CLIs up to 1.9.0 match the same text, so
// the broker has to keep it (TestSubcodesAndTheirWording).
var wordings = []struct {
	code    domain.Code
	text    string
	subcode string
}{
	{domain.ChannelNotFound, ": it is a", domain.SubcodeWrongKind},
	{domain.InvalidField, "queues only", domain.SubcodeWrongKind},
	{domain.InvalidField, "policy versioned", domain.SubcodeNotVersioned},
	{domain.EventsGone, "are missing from the log", domain.SubcodeGap},
	{domain.NotFound, "No consumer ", domain.SubcodeNoConsumer},
	{domain.NotFound, "There is nothing at ", domain.SubcodeNoRoute},
	{domain.UnknownField, "it takes none", domain.SubcodeNoRoute}, // a broker checks the query before it finds that the route is unknown
}

// Subcode returns the subcode of a problem, also if its broker is too old to send one. Most problems have none.
func Subcode(p *api.Problem) string {
	if p.Subcode != "" {
		return p.Subcode
	}
	for _, w := range wordings {
		if p.Code == w.code && strings.Contains(p.Detail, w.text) {
			return w.subcode
		}
	}
	return ""
}

// IsStatisticsLimit reports whether a broker up to 1.7.0 has refused statistics because their period is too long.
func IsStatisticsLimit(p *api.Problem) bool {
	return strings.Contains(p.Detail, "31 days")
}

var jsonErrorPattern = regexp.MustCompile(`^(This is not JSON): .*, at byte (\d+)\.$`)

// WithoutParserMessage removes the JSON parser's raw message from the detail of an error. Brokers up to 1.2.0 include it.
func WithoutParserMessage(detail string) string {
	return jsonErrorPattern.ReplaceAllString(detail, "$1, from byte $2.")
}
