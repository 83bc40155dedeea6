package strict

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"

	yaml "go.yaml.in/yaml/v4"

	"leat/eventstore/domain"
)

// Limits of a YAML file. Aliases let a short file expand enormously.
const (
	maxReportedErrors       = 100 // problems listed in one error
	maxNestingDepth         = 100 // nesting depth
	maxConversionSteps      = 2_000_000
	maxJSONBytes            = 16 << 20 // size as JSON in bytes, with aliases expanded
	maxStructuralChars      = 300_000  // limit on structural characters, such as : and [, which bounds the node count
	memoryPerStructuralChar = 1 << 10  // estimated memory for parsing and planning, per structural character
)

// countStructuralChars counts the punctuation characters that can begin a YAML value or comment. The count bounds the number of nodes
// that parsing would allocate, so an oversized file can be rejected first.
func countStructuralChars(data []byte) (n int) {
	for i, c := range data {
		if strings.IndexByte(",:[{?#", c) >= 0 || c == '-' && (i+1 == len(data) || data[i+1] <= ' ' || data[i+1] > '~') {
			n++
		}
	}
	return n
}

// YAMLCost estimates the memory for decoding and using a file.
func YAMLCost(data []byte) int64 {
	cost := int64(4*len(data)) + int64(countStructuralChars(data))*memoryPerStructuralChar
	if bytes.ContainsRune(data, '&') && bytes.ContainsRune(data, '*') { // YAML aliases can expand a small file to the maximum size
		cost += 3 * maxJSONBytes
	}
	return cost
}

// DecodeYAML reads a YAML file, which may be JSON, into a struct. The error has all faults, each with
// its line. If the file is very large, it has only the first ones.
func DecodeYAML[T any](data []byte) (v T, err error) {
	if data, err = Text(data); err != nil {
		return v, err
	}
	defer func() { normalizeEnums(reflect.ValueOf(&v), "") }()
	if Valid(data) && countCommas(data) <= 2*maxStructuralChars { // try the JSON parser first: YAML does not support all JSON escapes
		if _, err = decode(data, &v, fileOptions); err == nil || countStructuralChars(data) > maxStructuralChars {
			return v, err
		}
	}
	if countStructuralChars(data) > maxStructuralChars {
		return v, domain.NewError(domain.PayloadTooLarge, "The file has more than %d values.", maxStructuralChars)
	}
	var file yaml.Node
	if err := yaml.Load(data, &file); err != nil {
		return v, yamlSyntaxError(data, err)
	}
	fillBlankSections(file.Content[0], reflect.TypeFor[T]())
	return decodeNodes[T](&file)
}

// fillBlankSections turns each blank top-level section, such as one whose only entry is commented out, into an empty list.
// An explicit null still means that the section is absent. If all sections are blank, it changes nothing, because the
// file may have been truncated.
func fillBlankSections(root *yaml.Node, t reflect.Type) {
	if !slices.ContainsFunc(root.Content, func(n *yaml.Node) bool { return n.Kind != yaml.ScalarNode }) {
		return
	}
	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		for i := 1; root.Kind == yaml.MappingNode && isStructCollection(field.Type) && i < len(root.Content); i += 2 {
			if n := root.Content[i]; root.Content[i-1].Value == name && n.Value == "" && n.ShortTag() == "!!null" {
				n.Kind = yaml.SequenceNode
			}
		}
	}
}

func decodeNodes[T any](file *yaml.Node) (v T, err error) {
	t := yamlConverter{invalid: map[*yaml.Node]bool{}}
	var faults []domain.Error
	for total := 0; len(faults) < maxReportedErrors && total < maxConversionSteps; total += t.steps + len(t.output)/16 {
		t.output = t.output[:0]
		t.steps = 0
		t.write(file.Content[0], 0)
		if t.exceedsLimits() {
			return v, domain.NewError(domain.InvalidRequest,
				"With its aliases expanded, the file exceeds %d levels, %d nodes or %d MiB.", maxNestingDepth, maxConversionSteps, maxJSONBytes>>20)
		}
		var fresh T
		at, err := decode(t.output, &fresh, fileOptions)
		fault, ok := errors.AsType[*domain.Error](err)
		if !ok {
			v = fresh
			break
		}
		if fault.Code == domain.BatchTooLarge {
			return v, fault
		}
		found := t.locatePointer(file.Content[0], at)
		fault.Index = -1
		fault.Line = found.line
		fault.Field = truncateName(strings.Join(found.fieldPath, "."))
		fault.Message = withSpaceHint(fault.Message, at.LastToken(), found)
		faults = append(faults, *fault)
		if at == "" {
			break
		}
		t.invalid[found.value] = true // retry without this value to find the next error
	}
	faults = append(faults, blankValueErrors(file.Content[0])...)
	if len(faults) == 0 {
		return v, nil
	}
	faults = faults[:min(len(faults), maxReportedErrors)]
	first := faults[0]
	if len(faults) > 1 {
		first.Errors = faults
	}
	return v, &first
}

// yamlConverter converts YAML to JSON, omitting the values that are marked as invalid.
type yamlConverter struct {
	output  []byte
	invalid map[*yaml.Node]bool
	steps   int
}

func (t *yamlConverter) exceedsLimits() bool {
	return t.steps > maxConversionSteps || len(t.output) > maxJSONBytes
}

func (t *yamlConverter) write(n *yaml.Node, level int) {
	t.steps++
	if level > maxNestingDepth {
		t.steps = maxConversionSteps + 1
	}
	if t.exceedsLimits() {
		return
	}
	switch n.Kind {
	case yaml.AliasNode:
		t.write(n.Alias, level+1)
	case yaml.MappingNode:
		t.output = append(t.output, '{')
		for _, m := range t.appendMembers(nil, n, map[string]bool{}, level) {
			if t.exceedsLimits() {
				return
			}
			t.output = append(appendQuoted(t.output, mappingKeyText(m.key)), ':')
			t.write(m.value, level+1)
			t.output = append(t.output, ',')
		}
		t.closeBracket('}')
	case yaml.SequenceNode:
		t.output = append(t.output, '[')
		for _, item := range t.validItems(n) {
			t.write(item, level+1)
			t.output = append(t.output, ',')
		}
		t.closeBracket(']')
	default:
		t.output = append(t.output, scalarToJSON(n)...)
	}
}

// validItems returns the list items that are not marked as invalid.
func (t *yamlConverter) validItems(list *yaml.Node) []*yaml.Node {
	return slices.DeleteFunc(slices.Clone(list.Content), func(n *yaml.Node) bool { return t.invalid[n] })
}

// sourceLocation is the location of a value in the YAML source.
type sourceLocation struct {
	value     *yaml.Node
	line      int
	fieldPath []string
}

// locatePointer maps a JSON pointer to its location in the YAML source.
func (t *yamlConverter) locatePointer(n *yaml.Node, at jsontext.Pointer) sourceLocation {
	found := sourceLocation{value: n, line: n.Line}
	tokens := slices.Collect(at.Tokens())
	for depth, token := range tokens {
		for found.value.Kind == yaml.AliasNode {
			found.value = found.value.Alias
		}
		if found.value.Kind == yaml.SequenceNode {
			i, _ := strconv.Atoi(token) // within a list, the token is always an index
			found.value = t.validItems(found.value)[i]
			found.line = found.value.Line
			continue
		}
		for _, m := range t.appendMembers(nil, found.value, map[string]bool{}, 0) {
			if mappingKeyText(m.key) == token {
				found.value = m.value
				found.line = m.key.Line
				if depth < len(tokens)-1 {
					break
				} // at the path's last name, keep looking: a duplicate key is reported at its last occurrence
			}
		}
		found.fieldPath = append(found.fieldPath, token)
	}
	return found
}

// closeBracket appends the closing bracket of a JSON object or array, dropping any trailing comma.
func (t *yamlConverter) closeBracket(end byte) {
	if last := len(t.output) - 1; t.output[last] == ',' {
		t.output = t.output[:last]
	}
	t.output = append(t.output, end)
}

// mappingKeyText returns the text of a key, which may be an alias.
func mappingKeyText(key *yaml.Node) string { return cmp.Or(key.Alias, key).Value }

type mappingEntry struct{ key, value *yaml.Node }

// appendMembers appends the members of a mapping to list, followed by those from merge keys (<<) that it does not override.
func (t *yamlConverter) appendMembers(list []mappingEntry, n *yaml.Node, has map[string]bool, level int) []mappingEntry {
	t.steps += 1 + len(n.Content)
	if level > maxNestingDepth || t.exceedsLimits() {
		t.steps = maxConversionSteps + 1
		return nil
	}
	switch n.Kind {
	case yaml.AliasNode:
		return t.appendMembers(list, n.Alias, has, level+1)
	case yaml.SequenceNode:
		for _, item := range n.Content {
			list = t.appendMembers(list, item, has, level+1)
		}
		return list
	}
	var merged []*yaml.Node
	own := len(list)
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		t.steps += len(mappingKeyText(key)) / 256 // long keys are slow to look up, so they count extra against the work limit
		if t.exceedsLimits() {
			return nil
		}
		if key.ShortTag() == "!!merge" && value.Kind != yaml.ScalarNode {
			merged = append(merged, value)
		} else if !has[mappingKeyText(key)] && !t.invalid[value] {
			list = append(list, mappingEntry{key, value})
		}
	}
	for _, m := range list[own:] {
		has[mappingKeyText(m.key)] = true
	}
	for _, value := range merged {
		list = t.appendMembers(list, value, has, level+1)
	}
	return list
}

// scalarToJSON returns a value in JSON. Numbers that JSON cannot write, such as 0x10, become text.
func scalarToJSON(n *yaml.Node) []byte {
	switch n.ShortTag() {
	case "!!null":
		return []byte("null")
	case "!!bool":
		return []byte(strings.ToLower(n.Value))
	case "!!int", "!!float":
		if number := jsontext.Value(n.Value); number.IsValid() {
			return number
		}
	}
	return appendQuoted(nil, n.Value)
}

func appendQuoted(to []byte, text string) []byte {
	to, _ = jsontext.AppendQuote(to, text) // cannot fail: the YAML parser has validated the text
	return to
}
