package spec

import (
	"cmp"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// PolicyField describes a field of PolicyPatch, from its struct tags. A field inherits the tags "for" and "topic" from
// its group.
type PolicyField struct {
	Path     string   // JSON path, such as retry.baseDelay
	Column   string   // column of leat.channels: the column tag, or the path in snake case
	Flag     string   // CLI flag: the flag tag, or the column name with dashes
	For      []string // channel kinds and modes that have the field: the for tag, by default queue
	Topic    string   // heading in the console: tag topic; "" if its forms omit the field
	Doc      string   // the doc tag, without the default value
	Default  string   // as tag doc states it, after "; default "
	Min, Max string   // tags minimum and maximum, or tag range of a duration; "" if there is no bound
	Enum     []string // allowed values, from the enum or keywords tag
	Rule     string   // validation of text: tag rule, one of channel, key, classes and producers; "" for a label. A duration has timeout, or ""
	Index    []int    // the field's index path in PolicyPatch, for reflection
}

// PolicyFields lists the fields of a policy, in the order of PolicyPatch.
func PolicyFields() []PolicyField {
	return policyFields(reflect.TypeFor[PolicyPatch](), PolicyField{For: []string{"queue"}})
}

var (
	wordStartPattern  = regexp.MustCompile(`\.|([A-Z])`)
	docDefaultPattern = regexp.MustCompile(`; default ([^\s:;]+)(:?)`)
)

func policyFields(t reflect.Type, group PolicyField) (fields []PolicyField) {
	for field := range t.Fields() {
		f := group
		tag := field.Tag.Get
		name, _, _ := strings.Cut(tag("json"), ",")
		f.Path = strings.TrimPrefix(group.Path+"."+name, ".")
		f.Index = slices.Concat(group.Index, field.Index)
		f.Topic = cmp.Or(tag("topic"), group.Topic)
		if tag("for") != "" {
			f.For = strings.Split(tag("for"), ",")
		}
		if field.Type.Kind() == reflect.Struct {
			fields = append(fields, policyFields(field.Type, f)...)
			continue
		}
		f.Column = cmp.Or(tag("column"), strings.ToLower(wordStartPattern.ReplaceAllString(f.Path, "_$1")))
		f.Flag = cmp.Or(tag("flag"), strings.ReplaceAll(f.Column, "_", "-"))
		f.Min, f.Max, _ = strings.Cut(cmp.Or(tag("range"), tag("minimum")+","+tag("maximum")), ",")
		f.Enum = strings.Fields(strings.ReplaceAll(cmp.Or(tag("enum"), tag("keywords")), ",", " "))
		f.Rule = tag("rule")
		f.Doc, f.Default = splitDefault(tag("doc"))
		fields = append(fields, f)
	}
	return fields
}

// splitDefault splits a field's description into its text and its default value. For "default 0s: never", the text
// keeps "0s: never".
func splitDefault(doc string) (rest, value string) {
	m := docDefaultPattern.FindStringSubmatch(doc)
	switch {
	case m == nil:
		return doc, ""
	case m[2] == "":
		return strings.Replace(doc, m[0], "", 1), m[1]
	default:
		return strings.Replace(doc, "; default ", "; ", 1), m[1]
	}
}

// Or returns p, with the fields that it does not set taken from defaults.
func (p PolicyPatch) Or(defaults PolicyPatch) PolicyPatch {
	return p.combine(defaults, func(own, other reflect.Value) {
		if own.IsNil() {
			own.Set(other)
		}
	})
}

// Without returns p without the fields that have the same value in defaults.
func (p PolicyPatch) Without(defaults PolicyPatch) PolicyPatch {
	return p.combine(defaults, func(own, other reflect.Value) {
		if reflect.DeepEqual(own.Interface(), other.Interface()) {
			own.SetZero()
		}
	})
}

func (p PolicyPatch) combine(q PolicyPatch, each func(own, other reflect.Value)) PolicyPatch {
	own, other := reflect.ValueOf(&p).Elem(), reflect.ValueOf(q)
	for _, field := range cachedPolicyFields() {
		each(own.FieldByIndex(field.Index), other.FieldByIndex(field.Index))
	}
	return p
}

var cachedPolicyFields = sync.OnceValue(PolicyFields)
