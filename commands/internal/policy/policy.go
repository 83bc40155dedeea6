// Package policy validates the policy of a channel and converts it for the SQL functions. spec.PolicyPatch
// defines the fields.
package policy

import (
	"encoding/json"
	"fmt"
	"iter"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"leat/commands/internal/check"
	"leat/eventstore"
	"leat/eventstore/spec"
)

// Maximum lengths of the lists in a policy.
const (
	maxErrorClasses = 100
	maxProducers    = 1000
)

var fields = spec.PolicyFields()

// FieldOf maps columns of leat.channels to the paths that clients use.
var FieldOf = func() map[string]string {
	paths := map[string]string{}
	for _, field := range fields {
		paths[field.Column] = field.Path
	}
	return paths
}()

// specifiedFields yields the fields that the patch sets, with their values.
func (p Patch) specifiedFields() iter.Seq2[spec.PolicyField, any] {
	return func(yield func(spec.PolicyField, any) bool) {
		for i, pointer := range p.fieldPointers() {
			if v := reflect.ValueOf(pointer); !v.IsNil() && !yield(fields[i], v.Elem().Interface()) {
				return
			}
		}
	}
}

// Columns returns the patch as a JSON object with the column names of leat.channels.
func Columns(p Patch) (string, error) {
	set := map[string]any{}
	for field, value := range p.specifiedFields() {
		switch v := value.(type) {
		case time.Duration:
			value = fmt.Sprintf("%.6f seconds", v.Seconds())
		case []string:
			value = append([]string{}, v...)
		case string:
			if field.Rule == "key" && v == "" {
				value = nil
			}
		}
		set[field.Column] = value
	}
	text, err := json.Marshal(set)
	return string(text), err
}

// Check records an error for each value that is out of range. The SQL functions check whether the channel's kind allows
// the fields.
func Check(f *check.Faults, p Patch) {
	for field, value := range p.specifiedFields() {
		switch v := value.(type) {
		case time.Duration:
			f.Between(-1, field.Path, v, durationOr(field.Min, 0), durationOr(field.Max, check.MaxAhead))
			if field.Rule == "timeout" && v > 0 && v < check.MinLease { // the timeout caps leases, so it has the same minimum
				f.Invalid(-1, field.Path, "must be at least %v; 0s is no limit", check.MinLease)
			}
		case int:
			checkNumber(f, field, float64(v))
		case int64:
			checkNumber(f, field, float64(v))
		case float64:
			checkNumber(f, field, v)
		case string:
			checkText(f, field, v)
		case []string:
			checkList(f, field, v)
		}
	}
}

func durationOr(text string, otherwise time.Duration) time.Duration {
	if d, err := time.ParseDuration(text); err == nil {
		return d
	}
	return otherwise
}

func checkNumber(f *check.Faults, field spec.PolicyField, n float64) {
	low, _ := strconv.ParseFloat(field.Min, 64) // 0 if the field has no minimum
	high, unbounded := strconv.ParseFloat(field.Max, 64)
	if n >= low && (unbounded != nil || n <= high) { // false for NaN
		return
	}
	rule := fmt.Sprintf("must be from %v to %s", low, field.Max)
	if unbounded != nil {
		rule = fmt.Sprintf("must be at least %v", low)
	}
	if strings.Contains(field.Doc, "; 0: ") {
		rule += "; 0 is no limit"
	}
	f.Invalid(-1, field.Path, "%s", rule)
}

func checkText(f *check.Faults, field spec.PolicyField, s string) {
	switch last := len(field.Enum) - 1; {
	case last >= 0 && !slices.Contains(field.Enum, s):
		f.Invalid(-1, field.Path, "must be %s or %s", strings.Join(field.Enum[:last], ", "), field.Enum[last])
	case field.Rule == "channel" && s != "":
		f.Name(field.Path, s)
	case field.Rule == "key":
		f.Key(-1, field.Path, s)
	default:
		f.Label(field.Path, s)
	}
}

func checkList(f *check.Faults, field spec.PolicyField, list []string) {
	switch {
	case field.Rule == "classes" && len(list) > maxErrorClasses:
		f.Invalid(-1, field.Path, "has more than %d error classes", maxErrorClasses)
	case len(list) > maxProducers:
		f.Invalid(-1, field.Path, "has more than %d names", maxProducers)
	}
	for _, s := range list {
		switch {
		case len(field.Enum) > 0:
			checkText(f, field, s)
		case field.Rule != "producers":
			f.Text(-1, field.Path, s, check.MaxLabel)
		case s == "" || strings.Contains(s, "/") || !eventstore.IsLabel(s):
			f.Invalid(-1, field.Path, "must have names of users or clients, without slashes and control characters, not %.300q", s)
		}
	}
}
