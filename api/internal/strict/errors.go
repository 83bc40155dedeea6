package strict

import (
	"bytes"
	"encoding"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/agnivade/levenshtein"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// Explain describes an error of json.Unmarshal for a file that is no request, by its line or by the whole path of its
// field, and without Go's types. It returns other errors as they are.
func Explain(data []byte, err error) error {
	at, refusal := refusalOf(data, err)
	if _, syntax := literal.JSONFault(data); syntax != "" { // the decoder may have stopped earlier, at a field
		refusal = NotJSON(data)
	}
	fault, ok := errors.AsType[*domain.Error](refusal)
	switch {
	case !ok || errors.Is(refusal, err):
		return err
	case fault.Field == "" && fault.Index < 0:
		return errors.New(strings.ToLower(fault.Message[:1]) + strings.TrimSuffix(fault.Message[1:], "."))
	default:
		return errors.New(strings.Join(slices.Collect(at.Tokens()), ".") + " " + fault.Message)
	}
}

// refusalOf turns the result of unmarshaling data into an error of the API, and returns its location as a JSON pointer.
func refusalOf(data []byte, err error) (jsontext.Pointer, error) {
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return syntax.JSONPointer, malformedJSONError(data, syntax)
	}
	if kind := jsontext.Value(data).Kind(); kind != jsontext.KindBeginObject {
		return "", domain.NewError(domain.InvalidField, "A JSON object is needed, not %s.", describeJSONKind(kind))
	}
	if fault, ok := errors.AsType[*json.SemanticError](err); ok {
		return fault.JSONPointer, typeMismatchError(data, fault)
	}
	return "", err
}

// validationError builds a validation error, deriving its field path and list index from the JSON pointer.
func validationError(code domain.Code, at jsontext.Pointer, message string) *domain.Error {
	e := &domain.Error{Code: code, Index: -1, Message: message}
	var names []string
	for token := range at.Tokens() {
		if n, err := strconv.Atoi(token); err == nil {
			e.Index = n
		} else {
			names = append(names, token)
		}
	}
	e.Field = truncateName(strings.Join(names, "."))
	return e
}

// malformedJSONError makes the error for text that is not JSON, or that is JSON with a fault such as a repeated
// name.
func malformedJSONError(data []byte, syntax *jsontext.SyntacticError) error {
	switch {
	case errors.Is(syntax, jsontext.ErrDuplicateName):
		return validationError(domain.InvalidRequest, syntax.JSONPointer, "is given twice")
	case Valid(data):
		return validationError(domain.InvalidField, syntax.JSONPointer, `has an escape of half a character: \uD800 to \uDFFF come in pairs`)
	default:
		return NotJSON(data)
	}
}

// NotJSON makes the error for text that the parser has refused. It says where the fault is, and what belongs there.
func NotJSON(data []byte) error {
	line, fault := literal.JSONFault(data)
	if fault == "" {
		fault = "it is not valid Unicode"
	}
	if line > 0 && bytes.ContainsRune(bytes.TrimRight(data, " \t\r\n"), '\n') {
		return domain.NewError(domain.InvalidRequest, "This is not JSON (line %d): %s.", line, fault)
	}
	return domain.NewError(domain.InvalidRequest, "This is not JSON: %s.", fault)
}

// typeMismatchError makes the error for JSON that does not fit the Go type.
func typeMismatchError(data []byte, err *json.SemanticError) error {
	if errors.Is(err, errTooManyItems) {
		return validationError(domain.BatchTooLarge, err.JSONPointer.Parent(), errTooManyItems.Error())
	}
	if errors.Is(err, errTooManyValues) {
		return errTooManyValues
	}
	if broken, ok := errors.AsType[userFacingError](err); ok {
		return validationError(domain.InvalidField, err.JSONPointer, broken.Error())
	}
	if errors.Is(err, json.ErrUnknownName) {
		name := truncateName(err.JSONPointer.LastToken())
		e := validationError(domain.UnknownField, err.JSONPointer.Parent(), "is not a field here"+suggestFields(name, err.GoType))
		e.Field = truncateName(strings.TrimPrefix(e.Field+"."+name, "."))
		return e
	}
	return validationError(domain.InvalidField, err.JSONPointer, acceptedValues(data, err))
}

// acceptedValues describes the values that a field accepts, for an error message.
func acceptedValues(data []byte, err *json.SemanticError) string {
	kind := describeJSONKind(err.JSONKind)
	into := reflect.New(err.GoType).Interface()
	if errors.Is(err, errNull) {
		return errNull.Error()
	}
	if _, ok := into.(*time.Time); ok {
		return "must be a time as in RFC 3339, such as 2006-01-02T15:04:05Z"
	}
	if text, ok := into.(encoding.TextUnmarshaler); ok {
		if err.JSONKind == jsontext.KindString {
			return errors.Unwrap(err).Error()
		}
		value, _ := jsontext.NewDecoder(bytes.NewReader(data[err.ByteOffset:])).ReadValue() // it cannot fail, because the value was read before
		if fault := text.UnmarshalText(value); fault != nil {
			return fault.Error()
		}
		return "must be a string, not " + kind
	}
	switch err.GoType.Kind() {
	case reflect.Struct, reflect.Map:
		return "must be an object, not " + kind
	case reflect.String:
		return "must be a string, not " + kind
	case reflect.Bool:
		return "must be true or false, not " + kind
	case reflect.Slice:
		switch {
		case err.GoType.Elem().Kind() != reflect.Uint8:
			return "must be an array, not " + kind
		case err.JSONKind == jsontext.KindString:
			return "is not base64 with padding, as in RFC 4648"
		default:
			return "must be a string, not " + kind
		}
	}
	switch {
	case err.JSONKind != jsontext.KindNumber:
		return "must be a number, not " + kind
	case err.GoType.Kind() == reflect.Float64:
		return "is out of range"
	default:
		return "must be a whole number of 64 bits in plain digits"
	}
}

// suggestFields names the field that the caller probably meant, or else all fields.
func suggestFields(name string, t reflect.Type) string {
	var names []string
	nearest, least := "", 1+len(name)/3
	for _, field := range reflect.VisibleFields(t) {
		known, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if known == "" { // an embedded struct, whose fields follow
			continue
		}
		names = append(names, known)
		if d := levenshtein.ComputeDistance(strings.ToLower(name), strings.ToLower(known)); d <= least {
			nearest, least = known, d-1
		}
	}
	switch {
	case nearest != "":
		return "; did you mean " + nearest + "?"
	case len(names) == 0:
		return "; the object must be empty"
	default:
		return "; the fields are " + strings.Join(names, ", ")
	}
}

// truncateName cuts a long unknown name, so that it does not fill responses and logs.
func truncateName(name string) string {
	if len(name) <= 100 {
		return name
	}
	return strings.ToValidUTF8(name[:100], "") + "..."
}

// describeJSONKind names the kind of a value in an error message.
func describeJSONKind(kind jsontext.Kind) string {
	switch kind {
	case jsontext.KindBeginObject:
		return "an object"
	case jsontext.KindBeginArray:
		return "an array"
	case jsontext.KindString:
		return "a string"
	case jsontext.KindTrue, jsontext.KindFalse:
		return "a boolean"
	case jsontext.KindNull:
		return "null"
	default:
		return "a number"
	}
}
