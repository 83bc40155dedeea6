package queries

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"leat/eventstore/domain"
)

// A group's text has a * for each value in its reasons. Some of these values identify a message, like an order number, and
// others name a cause, like a status code. They look alike, so they are told apart by whether they repeat.

// maxCauses is how many causes one group is divided into, at most.
const maxCauses = 20

// exactReason counts the dead letters of a group that have exactly the same detail.
type exactReason struct {
	Detail      string
	Messages    int64
	FirstAt     time.Time
	LastAt      time.Time
	LastMessage domain.MessageID

	values []string // what the detail has in place of each * of the group's text
}

// causesOf divides a group by the values that repeat in its reasons. With like, it returns only the cause with that detail.
func causesOf(group *DeadLetterGroup, reasons []*exactReason, like *string) (causes []DeadLetterGroup) {
	literals := strings.Split(group.Detail, "*")
	if len(reasons) < 2 || !readValues(literals, reasons) {
		return []DeadLetterGroup{*group}
	}
	parts, kept := divideReasons(literals, reasons, group.Messages)
	for _, part := range parts {
		if like != nil && !slices.ContainsFunc(part, func(r *exactReason) bool { return r.Detail == *like }) {
			continue
		}
		cause := DeadLetterGroup{
			Channel: group.Channel, Reason: group.Reason, ErrorClass: group.ErrorClass, RoutingKey: group.RoutingKey,
			Detail:  causeText(literals, part, kept),
			FirstAt: slices.MinFunc(part, func(a, b *exactReason) int { return a.FirstAt.Compare(b.FirstAt) }).FirstAt,
			LastAt:  slices.MaxFunc(part, func(a, b *exactReason) int { return a.LastAt.Compare(b.LastAt) }).LastAt,
		}
		for _, r := range part {
			cause.Messages += r.Messages
			cause.LastMessage = max(cause.LastMessage, r.LastMessage)
		}
		if len(parts) > 1 {
			cause.PartOf = group.Detail
		}
		causes = append(causes, cause)
	}
	return causes
}

const (
	quoteMarks = "\"'`“”„‘’«»"
	// unquotedValue matches what leat_core.without_values replaces outside quotes, or a literal *.
	unquotedValue = `([[:xdigit:]-]{36}|[[:alnum:]]+|\S+?@\S+?|\*)`
)

// readValues sets the values of each reason, and reports whether all of them fit between the literal parts of the text.
func readValues(literals []string, reasons []*exactReason) bool {
	var expression strings.Builder
	for i, literal := range literals[:len(literals)-1] {
		expression.WriteString(regexp.QuoteMeta(literal))
		opening, _ := utf8.DecodeLastRuneInString(literal)
		closing, _ := utf8.DecodeRuneInString(literals[i+1])
		if strings.ContainsRune(quoteMarks, opening) && strings.ContainsRune(quoteMarks, closing) {
			expression.WriteString(`((?:\\.|.)*?)`)
		} else {
			expression.WriteString(unquotedValue)
		}
	}
	pattern, err := regexp.Compile(`(?s)^` + expression.String() + regexp.QuoteMeta(literals[len(literals)-1]) + `$`)
	if err != nil {
		return false
	}
	for _, r := range reasons {
		match := pattern.FindStringSubmatch(r.Detail)
		if match == nil {
			return false
		}
		r.values = match[1:]
	}
	return true
}

// divideReasons divides reasons by one value after another, as long as there are few parts and they have about two messages
// each or more. kept has the indexes of these values. The pieces of a time or an IP address repeat by chance, so they divide
// only what nothing else does.
func divideReasons(literals []string, reasons []*exactReason, messages int64) (parts [][]*exactReason, kept []int) {
	parts = [][]*exactReason{reasons}
	most := int(min(maxCauses, (messages+1)/2))
	variety := make([]int, len(literals)-1)
	var whole, pieces []int
	for i := range variety {
		variety[i] = len(splitByValue(parts, i, most))
		if isJoint(literals, i) || isJoint(literals, i+1) {
			pieces = append(pieces, i)
		} else {
			whole = append(whole, i)
		}
	}
	for _, candidates := range [][]int{whole, pieces} {
		if len(parts) > 1 {
			most = len(parts)
		}
		slices.SortStableFunc(candidates, func(i, j int) int { return cmp.Compare(variety[i], variety[j]) })
		for _, i := range candidates {
			if finer := splitByValue(parts, i, most); finer != nil {
				parts = finer
				kept = append(kept, i)
			}
		}
	}
	return parts, kept
}

// isJoint reports whether a literal only joins two values, as in 12:30 or 10.0.0.1.
func isJoint(literals []string, i int) bool {
	return i > 0 && i < len(literals)-1 && slices.Contains([]string{":", ".", "-"}, literals[i])
}

// splitByValue splits each part by the value with an index. It returns nil if that makes too many parts, or if a value has a *,
// which a filter would read as a wildcard.
func splitByValue(parts [][]*exactReason, index, most int) (finer [][]*exactReason) {
	for _, part := range parts {
		places := map[string]int{}
		for _, r := range part {
			value := r.values[index]
			if _, known := places[value]; !known {
				if len(finer) == most || strings.Contains(value, "*") {
					return nil
				}
				places[value] = len(finer)
				finer = append(finer, nil)
			}
			finer[places[value]] = append(finer[places[value]], r)
		}
	}
	return finer
}

// anyValue is the placeholder of leat_core.fits_pattern.
const anyValue = "<*any>"

// idPattern matches what leat_core.without_ids replaces.
var idPattern = regexp.MustCompile(`^([[:xdigit:]]{8}(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}|[[:alpha:]]*[0-9][[:alnum:]]*)$`)

// causeText returns the text by which leat_core.has_detail selects the reasons of a part. Beside a kept value, a * stands
// only for an ID, so other values need the longer placeholder.
func causeText(literals []string, part []*exactReason, kept []int) string {
	placeholder := anyValue
	if len(kept) == 0 || differOnlyInIDs(part, kept) {
		placeholder = "*"
	}
	words := []string{literals[0]}
	for i, value := range part[0].values {
		if !slices.Contains(kept, i) {
			value = placeholder
		}
		words = append(words, value, literals[i+1])
	}
	return strings.Join(words, "")
}

// differOnlyInIDs reports whether all values that are not kept are IDs.
func differOnlyInIDs(part []*exactReason, kept []int) bool {
	for _, r := range part {
		for i, value := range r.values {
			if !slices.Contains(kept, i) && !idPattern.MatchString(value) {
				return false
			}
		}
	}
	return true
}
