package cli

import (
	"bytes"
	"encoding"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"leat/eventstore/literal"
)

// explainJSONError describes an error of a JSON decoder by the line or the field of the input, without Go's types.
func explainJSONError(data []byte, err error) error {
	wrongType := func(field string, want reflect.Type) error {
		return fmt.Errorf("%s must be %s", valueOrText(field, "the input"), jsonKind(want))
	}
	if fault := jsonSyntaxError(data); fault != nil {
		return fault
	}
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		field := strings.Join(slices.Collect(e.JSONPointer.Tokens()), ".")
		if errors.Is(e, jsontext.ErrDuplicateName) {
			return fmt.Errorf("%s is given twice", field)
		}
		return fmt.Errorf("%s is not valid Unicode", valueOrText(field, "the input"))
	}
	if e, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return wrongType(e.Field, e.Type)
	}
	e, ok := errors.AsType[*jsonv2.SemanticError](err)
	if !ok || e.GoType == nil {
		return err
	}
	field := strings.Join(slices.Collect(e.JSONPointer.Tokens()), ".")
	switch {
	case errors.Is(e, jsonv2.ErrUnknownName):
		return fmt.Errorf("%s is not a field; the fields there are %s", field, fieldNamesText(fieldsOf(e.GoType)))
	case e.GoType == reflect.TypeFor[time.Time]():
		return fmt.Errorf("%s must be a time such as 2006-01-02T15:04:05Z", field)
	case e.Err != nil && e.JSONKind == jsontext.KindString:
		return fmt.Errorf("%s is not valid: %w", field, e.Err)
	}
	return wrongType(field, e.GoType)
}

// jsonSyntaxError says where data stops being JSON, or returns nil.
func jsonSyntaxError(data []byte) error {
	switch line, fault := literal.JSONFault(data); {
	case fault == "":
		return nil
	case len(bytes.TrimSpace(data)) == 0:
		return errors.New("the input is empty")
	default:
		return fmt.Errorf("line %d is not JSON: %s", line, fault)
	}
}

func jsonKind(t reflect.Type) string {
	switch kind := t.Kind(); {
	case kind == reflect.String, reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]()):
		return "a string"
	case kind == reflect.Struct, kind == reflect.Map:
		return "an object"
	case kind == reflect.Slice:
		return "an array"
	case kind == reflect.Bool:
		return "true or false"
	default:
		return "a number"
	}
}
