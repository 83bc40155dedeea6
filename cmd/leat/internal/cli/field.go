package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/literal"
)

// fieldSelection is the field that --field picks from the result of a command.
type fieldSelection struct {
	cmd         *cobra.Command
	name        string       // the field name as the user typed it
	resultTypes []resultType // what the command may print
	// keepsBinaryExact leaves out the line feed after a binary payload that is the command's whole output.
	keepsBinaryExact bool
}

// countFlagByCommand has the commands that print their messages as they come, each with the flag that limits their number.
var countFlagByCommand = map[string]string{"consume": "count", "tail": "count", "log": "limit", "find": "limit"}

// printsOneResult reports whether a command's first result is known to be its last.
func printsOneResult(cmd *cobra.Command) bool {
	flag, streams := countFlagByCommand[canonicalCommandPath(cmd)]
	return !streams || cmd.Flags().Lookup(flag).Value.String() == "1"
}

// selectField refuses a field that no result of the command has. It runs before the command, so nothing has changed yet.
func selectField(cmd *cobra.Command, name string) (*fieldSelection, error) {
	s := &fieldSelection{cmd: cmd, name: name, resultTypes: resultTypesByCommand[canonicalCommandPath(cmd)]}
	if len(s.resultTypes) == 0 {
		return nil, usageErrorf(cmd, "the output of %s has no fields: leave out --field", cmd.CommandPath())
	}
	s.keepsBinaryExact = printsOneResult(cmd) && !isTerminal(cmd.OutOrStdout())
	if slices.ContainsFunc(s.resultTypes, s.selectsItems) {
		useLargestPages(cmd)
	}
	var first error
	for _, r := range s.resultTypes {
		_, err := s.path(r.goType)
		if err == nil {
			return s, nil
		}
		if first == nil {
			first = err
		}
	}
	return nil, first
}

// selectsItems reports whether --field names something in each item of a list, rather than a field of the list itself.
func (s *fieldSelection) selectsItems(r resultType) bool {
	switch r.goType { // these results have a list, but their own fields take precedence over those of its items
	case reflect.TypeFor[api.KeyPage]():
		r.itemsField = "messages"
	case reflect.TypeFor[api.Republish]():
		r.itemsField = "preview.messages"
	}
	path, err := s.path(r.goType)
	return err == nil && r.itemsField != "" && strings.HasPrefix(strings.Join(path, ".")+".", r.itemsField+".")
}

// selectsItemsOf is selectsItems for the type of a result.
func (s *fieldSelection) selectsItemsOf(result any) bool {
	return slices.ContainsFunc(s.resultTypes, func(r resultType) bool { return r.goType == reflect.TypeOf(result) && s.selectsItems(r) })
}

// check returns an error if --field names a field that value's type does not have. It is for commands whose result type
// depends on their arguments.
func (s *fieldSelection) check(value any) error {
	if s == nil {
		return nil
	}
	_, err := s.path(reflect.TypeOf(value))
	return err
}

// path resolves --field to a path of JSON names in a result of type t. For a list result, the items' fields take
// precedence over top-level fields, unless the name begins with a dot.
func (s *fieldSelection) path(t reflect.Type) ([]string, error) {
	t = elementType(t)
	name, fromTop := strings.CutPrefix(s.name, ".")
	path := strings.Split(name, ".")
	known := fieldsOf(t)
	for _, r := range s.resultTypes {
		if r.goType != t || r.itemsField == "" || fromTop {
			continue
		}
		ofItems := fieldsOf(elementType(known[r.itemsField]))
		if _, ok := lookUpField(ofItems, path[0]); ok {
			path = slices.Insert(path, 0, r.itemsField)
		} else {
			maps.Copy(known, ofItems) // the error lists the fields of both the list and its items
		}
	}
	for i, step := range path {
		if t.Kind() == reflect.Map || t.Kind() == reflect.Interface || t == reflect.TypeFor[json.RawMessage]() {
			break // the rest of the path names user-defined keys, which cannot be validated
		}
		found, ok := lookUpField(known, step)
		switch {
		case ok:
			path[i] = found
			t = elementType(known[found])
			known = fieldsOf(t)
		case len(known) == 0:
			return nil, usageErrorf(s.cmd, "--field %s: %s has no fields", s.name, path[i-1])
		default:
			return nil, usageErrorf(s.cmd, "--field: there is no field %q; the fields are %s", step, fieldNamesText(known))
		}
	}
	return path, nil
}

func fieldNamesText(fields map[string]reflect.Type) string {
	return strings.Join(slices.Sorted(maps.Keys(fields)), ", ")
}

// lookUpField finds a field in any spelling, such as message-id for messageId.
func lookUpField(fields map[string]reflect.Type, name string) (string, bool) {
	name = literal.Keyword(name, slices.Sorted(maps.Keys(fields))...)
	_, ok := fields[name]
	return name, ok
}

// elementType returns the type behind pointers and lists.
func elementType(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.Uint8 {
		t = t.Elem()
	}
	return t
}

// fieldsOf returns the fields of a struct by their JSON names.
func fieldsOf(t reflect.Type) map[string]reflect.Type {
	fields := map[string]reflect.Type{}
	if t.Kind() != reflect.Struct {
		return fields
	}
	for f := range t.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && name == "":
			maps.Copy(fields, fieldsOf(elementType(f.Type)))
		case f.IsExported() && name == "":
			fields[f.Name] = f.Type
		case f.IsExported() && name != "-":
			fields[name] = f.Type
		}
	}
	return fields
}

// append appends the field of a result, with a line for each of its values.
func (s *fieldSelection) append(text []byte, result any) ([]byte, error) {
	path, err := s.path(reflect.TypeOf(result))
	if err != nil {
		return nil, err
	}
	whole, err := api.Marshal(result)
	if err != nil {
		return nil, err
	}
	lines := fieldLines{text: text}
	if err := lines.addValues(whole, path, false); err != nil {
		return nil, err
	}
	if s.keepsBinaryExact && lines.count == 1 && lines.hasBinary {
		return lines.text[:len(lines.text)-1], nil
	}
	return lines.text, nil
}

// fieldLines collects the values of a field.
type fieldLines struct {
	text      []byte
	count     int
	hasBinary bool // a value is a binary payload
}

func (l *fieldLines) add(value []byte) {
	l.text = append(append(l.text, value...), '\n')
	l.count++
}

// addValues follows a path through JSON, and through every item of the arrays on its way. An absent value is an empty
// line, so that the lines of two fields of a list correspond.
func (l *fieldLines) addValues(value json.RawMessage, path []string, inPayload bool) error {
	var (
		items  []json.RawMessage
		object map[string]json.RawMessage
		str    string
	)
	switch value = bytes.TrimSpace(value); {
	case bytes.HasPrefix(value, []byte("[")) && json.Unmarshal(value, &items) == nil:
		for _, item := range items {
			if err := l.addValues(item, path, inPayload); err != nil {
				return err
			}
		}
	case len(path) == 0 && json.Unmarshal(value, &str) == nil: // a string or null
		l.add([]byte(str))
	case len(path) == 0:
		l.add(value)
	case !bytes.HasPrefix(value, []byte("{")): // only objects have fields
		l.add(nil)
	case json.Unmarshal(value, &object) == nil && path[0] == "payload" && !inPayload:
		return l.addPayload(object, path[1:])
	default:
		if dotted, ok := object[strings.Join(path, ".")]; ok { // the key itself may contain dots, like the header trace.id
			return l.addValues(dotted, nil, inPayload)
		}
		return l.addValues(object[path[0]], path[1:], inPayload || path[0] == "headers")
	}
	return nil
}

// addPayload adds the payload of a message, or the values at a path in it.
func (l *fieldLines) addPayload(message map[string]json.RawMessage, path []string) error {
	payload, err := payloadOf(message)
	if err != nil {
		return err
	}
	if len(path) > 0 {
		return l.addValues(payload, path, true)
	}
	var contentType string
	_ = json.Unmarshal(message["contentType"], &contentType) // without one, the payload is JSON
	l.hasBinary = l.hasBinary || isBinary(payload, contentType)
	l.add(payload)
	return nil
}

// isBinary reports whether a payload is neither JSON nor text. The type text/plain does not settle that, because leat publish
// guesses it for any UTF-8, which short Protobuf messages often are.
func isBinary(payload []byte, contentType string) bool {
	if !api.IsJSON(contentType) && !strings.HasPrefix(strings.ToLower(contentType), "text/") {
		return true
	}
	return !utf8.Valid(payload) || slices.ContainsFunc(payload, func(c byte) bool { return c < ' ' && c != '\t' && c != '\n' && c != '\r' })
}

// payloadOf returns the bytes of a message, whichever of its two fields has them.
func payloadOf(message map[string]json.RawMessage) (payload []byte, err error) {
	payload = message["payload"]
	if encoded, ok := message["payloadBase64"]; ok {
		payload = nil
		err = json.Unmarshal(encoded, &payload)
	}
	if size, _ := strconv.Atoi(string(message["payloadSize"])); size > len(payload) {
		return nil, fmt.Errorf("this list does not have whole payloads: run leat message %s --field payload", message["messageId"])
	}
	return payload, err
}
