package ws

import (
	"errors"
	"fmt"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"leat/api/internal/strict"
	"leat/eventstore"
)

// typeOf returns the type of a frame. It checks that the frame is a JSON object.
func typeOf(frame []byte) (string, error) {
	if jsontext.Value(frame).Kind() != jsontext.KindBeginObject {
		return "", eventstore.NewError(eventstore.InvalidRequest, "A frame is a JSON object.")
	}
	var head struct {
		Type *string `json:"type"`
	}
	err := json.Unmarshal(frame, &head, jsontext.AllowDuplicateNames(true))
	_, noString := errors.AsType[*json.SemanticError](err)
	switch {
	case noString:
		return "", invalid("type", "must be a string")
	case err != nil:
		return "", strict.NotJSON(frame)
	case head.Type == nil:
		return "", invalid("type", "is missing")
	default:
		return *head.Type, nil
	}
}

// decode reads a frame into a wire type, strictly.
func decode(frame []byte, into any) error { return strict.Decode(frame, into) }

// unknownType returns the error for a frame of another type.
func unknownType(kind string, known ...string) error {
	last := len(known) - 1
	return invalid("type", "must be %s or %s, not %.40q", strings.Join(known[:last], ", "), known[last], kind)
}

func invalid(field, format string, args ...any) *eventstore.Error {
	return &eventstore.Error{Code: eventstore.InvalidField, Field: field, Index: -1, Message: fmt.Sprintf(format, args...)}
}
