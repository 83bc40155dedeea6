package strict

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"reflect"
	"unicode/utf8"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
)

var (
	requestOptions   = optionsWith(requestUnmarshalers)
	itemLimitOptions = optionsWith(requestUnmarshalers, json.UnmarshalFromFunc(checkItemLimit))
	fileOptions      = optionsWith(requestUnmarshalers, json.UnmarshalFromFunc(checkItemLimit), configFileUnmarshalers)

	// A message has no list of strings and no policy, so its strings need not pay for requestUnmarshalers.
	messageOptions      = optionsWith()
	requestUnmarshalers = json.JoinUnmarshalers(
		json.UnmarshalFromFunc(rejectNullItem[string]),
		json.UnmarshalFromFunc(keepDefaultIfNull[bool]),
		json.UnmarshalFromFunc(keepDefaultIfNull[int]),
		json.UnmarshalFromFunc(keepDefaultIfNull[spec.Duration]),
		policyUnmarshalers,
	)
)

func optionsWith(more ...*json.Unmarshalers) json.Options {
	return json.JoinOptions(
		json.RejectUnknownMembers(true),
		json.WithUnmarshalers(json.JoinUnmarshalers(
			json.UnmarshalFromFunc(unmarshalRawMessage),
			json.UnmarshalFromFunc(unmarshalMessageID),
			timeUnmarshalers,
			json.JoinUnmarshalers(more...),
		)),
	)
}

// Decode reads a JSON object into the struct that v points to. The error is an
// *domain.Error.
func Decode(data []byte, v any) error {
	with := requestOptions
	if len(data) > maxItemsPerList && countCommas(data) >= maxItemsPerList { // count items only if needed: it is slow
		with = optionsWith(requestUnmarshalers, json.UnmarshalFromFunc(newValueLimitHook()))
	}
	_, err := decode(data, v, with)
	normalizeEnums(reflect.ValueOf(v), "")
	return err
}

// DecodeMessage strictly decodes one message from JSON. It skips Decode's enum normalization and list limits, because a
// message has no enum fields, and no list except its causes.
func DecodeMessage(data []byte, v any) error {
	_, err := decode(data, v, messageOptions)
	return err
}

// DecodeFile reads a file that has the body of a request, in order to send it. It leaves the limits to the broker, and its
// errors are those of Explain.
func DecodeFile(data []byte, v any) error {
	if err := json.Unmarshal(data, v, messageOptions, Any); err != nil {
		return Explain(data, err)
	}
	return nil
}

// decode unmarshals a JSON object into v. On failure, it also returns the location of the error as a JSON pointer.
func decode(data []byte, v any, with json.Options) (at jsontext.Pointer, err error) {
	if data, err = Text(data); err != nil {
		return "", err
	}
	if !utf8.Valid(data) {
		return "", domain.NewError(domain.InvalidRequest, "This is not UTF-8.")
	}
	return refusalOf(data, json.Unmarshal(data, v, with))
}

// Text is literal.Text with an error of the API.
func Text(data []byte) ([]byte, error) {
	text, err := literal.Text(data)
	if err != nil {
		return nil, domain.NewError(domain.InvalidRequest, "This is not valid Unicode: %v.", err)
	}
	return text, nil
}

// rawMessageOptions turn off the caller's unmarshal hooks, or unmarshalRawMessage would call itself forever.
var rawMessageOptions = json.JoinOptions(Any, json.WithUnmarshalers(nil))

func unmarshalRawMessage(from *jsontext.Decoder, into *jsontext.Value) error {
	return json.UnmarshalDecode(from, into, rawMessageOptions)
}

var errNull = errors.New("must not contain null")

// rejectNullItem refuses null in a list, because the library would read it as the zero value.
func rejectNullItem[T any](from *jsontext.Decoder, _ *T) error {
	if in, _ := from.StackIndex(from.StackDepth()); in == jsontext.KindBeginArray && from.PeekKind() == jsontext.KindNull {
		return errNull
	}
	return errors.ErrUnsupported // makes the library fall back to its default decoding
}

// keepDefaultIfNull leaves a field with null as the caller has set it. The library would replace that default with zero.
func keepDefaultIfNull[T any](from *jsontext.Decoder, _ *T) error {
	if from.PeekKind() != jsontext.KindNull {
		return errors.ErrUnsupported
	}
	return from.SkipValue()
}

// unmarshalMessageID is an unmarshal hook for message ids. It limits the length of id lists even where other list limits are
// off, as when decoding a single message.
func unmarshalMessageID(from *jsontext.Decoder, into *domain.MessageID) error {
	if _, n := from.StackIndex(from.StackDepth()); n >= maxItemsPerList {
		return errTooManyItems
	}
	return rejectNullItem(from, into)
}

// Valid reports whether data is valid JSON; see wire.Valid.
func Valid(data []byte) bool { return wire.Valid(data) }

// Any holds the lenient options for JSON that is passed through unchanged: they allow duplicate names and invalid
// UTF-8.
var Any = wire.Any
