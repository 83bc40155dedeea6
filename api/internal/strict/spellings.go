package strict

import (
	"cmp"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"leat/eventstore/literal"
	"leat/eventstore/spec"
)

// These unmarshalers read the alternative notations that all input may use, such as a byte size written as a string.
// Otherwise, JSON types are strict.
var (
	timeUnmarshalers   = scalarUnmarshaler(`"`, "", func(text string) (time.Time, error) { return literal.Time(text, time.UTC) })
	policyUnmarshalers = json.JoinUnmarshalers(scalarUnmarshaler(`"`, "bytes", literal.Size), scalarUnmarshaler("tf", "paused", parsePauseReason))
)

// configFileUnmarshalers are lenient unmarshalers for configuration files. They convert a scalar to the type of its field,
// whether or not it is quoted.
var configFileUnmarshalers = json.JoinUnmarshalers(
	scalarUnmarshaler(`"0`, "", parseInteger[int64]),
	scalarUnmarshaler(`"0`, "", parseInteger[int]),
	scalarUnmarshaler(`"`, "", literal.Float),
	scalarUnmarshaler(`"0`, "", literal.Bool),
	scalarUnmarshaler("0", "", func(text string) (spec.Duration, error) {
		d, err := literal.Duration(text)
		return spec.Duration(d), err
	}),
	scalarUnmarshaler(`"0`, "paused", parsePauseReason),
	scalarUnmarshaler("0", "", func(text string) (string, error) { return text, nil }),
	scalarUnmarshaler(`"`, "claims", func(text string) ([]string, error) { return []string{text}, nil }), // not split: a claim may contain commas
	scalarUnmarshaler(`"`, "", func(text string) ([]string, error) { return append([]string{}, literal.List(text)...), nil }),
	json.UnmarshalFromFunc(unmarshalListAsMap),
)

func parsePauseReason(text string) (string, error) { return literal.Reason(text), nil }

// parseInteger parses an integer. It accepts 12.0, which templates produce, but not 12.000, which could mean twelve thousand.
func parseInteger[T int | int64](text string) (T, error) {
	n, err := literal.Int(strings.TrimSuffix(text, ".0"))
	return T(n), err
}

// userFacingError is an error whose text is ready for the user.
type userFacingError struct{ error }

// scalarUnmarshaler returns an unmarshaler that parses a T from scalars of the given JSON kinds, in the named field or, for "",
// in all fields.
func scalarUnmarshaler[T any](kinds, field string, parse func(string) (T, error)) *json.Unmarshalers {
	return json.UnmarshalFromFunc(func(from *jsontext.Decoder, into *T) error {
		if strings.IndexByte(kinds, byte(from.PeekKind())) < 0 || field != "" && !atField(from, field) {
			return errors.ErrUnsupported
		}
		token, err := from.ReadToken()
		if err != nil {
			return err
		}
		if *into, err = parse(token.String()); err != nil {
			return userFacingError{err}
		}
		return nil
	})
}

// atField reports whether the next value is that of a member with this name.
func atField(from *jsontext.Decoder, name string) bool {
	kind, n := from.StackIndex(from.StackDepth())
	return kind == jsontext.KindBeginObject && n%2 == 1 && from.StackPointer().LastToken() == name
}

// unmarshalListAsMap decodes a JSON array of objects into a map of structs, keyed by each object's "name" field.
func unmarshalListAsMap(from *jsontext.Decoder, into any) error {
	byName := reflect.ValueOf(into).Elem()
	if byName.Kind() != reflect.Map || !isStructCollection(byName.Type()) || from.PeekKind() != jsontext.KindBeginArray {
		return errors.ErrUnsupported
	}
	fields := slices.Collect(byName.Type().Elem().Fields())
	named := reflect.StructOf(append(fields, reflect.StructField{Name: "Name", Type: reflect.TypeFor[string](), Tag: `json:"name"`}))
	byName.Set(reflect.MakeMap(byName.Type()))
	return eachItem(from, func() error {
		item := reflect.New(named).Elem()
		value := reflect.New(byName.Type().Elem()).Elem()
		if err := json.UnmarshalDecode(from, item.Addr().Interface()); err != nil {
			return err
		}
		name := item.Field(len(fields))
		if name.IsZero() {
			return &json.SemanticError{JSONPointer: from.StackPointer(), Err: userFacingError{errors.New("has an item without a name")}}
		}
		if byName.MapIndex(name).IsValid() {
			return &json.SemanticError{JSONPointer: from.StackPointer(), Err: userFacingError{fmt.Errorf("has the name %.100q twice", name.String())}}
		}
		for i := range fields {
			value.Field(i).Set(item.Field(i))
		}
		byName.SetMapIndex(name, value)
		return nil
	})
}

// isStructCollection reports whether t is a map or list of structs.
func isStructCollection(t reflect.Type) bool {
	return (t.Kind() == reflect.Map || t.Kind() == reflect.Slice) && t.Elem().Kind() == reflect.Struct
}

// normalizeEnums normalizes the spelling of all enum strings within v. tag is v's struct tag.
func normalizeEnums(v reflect.Value, tag reflect.StructTag) {
	switch kind := v.Kind(); {
	case kind == reflect.Pointer && !v.IsNil():
		normalizeEnums(v.Elem(), tag)
	case kind == reflect.String:
		if choices := strings.Split(allowedValuesOf(tag), ","); choices[0] != "" && !slices.Contains(choices, v.String()) {
			v.SetString(literal.Keyword(v.String(), choices...))
		}
	case kind == reflect.Struct:
		for i := range v.NumField() {
			if field := v.Field(i); field.CanSet() && !field.IsZero() {
				normalizeEnums(field, v.Type().Field(i).Tag)
			}
		}
	case kind == reflect.Slice && (isStructCollection(v.Type()) || allowedValuesOf(tag) != ""):
		for i := range v.Len() {
			normalizeEnums(v.Index(i), tag)
		}
	case kind == reflect.Map && isStructCollection(v.Type()):
		value := reflect.New(v.Type().Elem()).Elem()
		for entry := v.MapRange(); entry.Next(); {
			value.SetIterValue(entry)
			normalizeEnums(value, "")
			v.SetMapIndex(entry.Key(), value)
		}
	}
}

// allowedValuesOf returns the allowed values of a field. Unlike the enum tag, the keywords tag does not narrow the generated
// client types.
func allowedValuesOf(tag reflect.StructTag) string {
	return cmp.Or(tag.Get("enum"), tag.Get("keywords"))
}
