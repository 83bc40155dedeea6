package strict

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"

	"leat/eventstore/domain"
)

// Limits of lists. They do not apply within raw values, which are not decoded.
const (
	MaxMessages        = 10_000    // maximum messages per publish request
	maxItemsPerList    = 50_000    // maximum items in any other array or object
	maxItemsPerRequest = 1_100_000 // maximum items in all lists of a request; a transaction may have a million receipts
)

// ErrTooManyMessages is the error for the message after MaxMessages.
var ErrTooManyMessages = domain.NewError(domain.BatchTooLarge,
	"The request holds more than %d messages. Send several requests.", MaxMessages)

var (
	errTooManyItems  = fmt.Errorf("has more than %d items", maxItemsPerList)
	errTooManyValues = domain.NewError(domain.BatchTooLarge, "The request has more than %d values. Send several requests.", maxItemsPerRequest)
)

// checkItemLimit stops the decoder at the first item beyond the limit.
func checkItemLimit(from *jsontext.Decoder, _ any) error {
	kind, n := from.StackIndex(from.StackDepth())
	if kind == jsontext.KindBeginObject {
		n /= 2 // the decoder counts names and values separately
	}
	if n >= maxItemsPerList {
		return errTooManyItems
	}
	return errors.ErrUnsupported
}

// newValueLimitHook returns an unmarshal hook for one request. It limits both the length of each list and the total number of
// values in the request.
func newValueLimitHook() func(*jsontext.Decoder, any) error {
	values := 0
	return func(from *jsontext.Decoder, into any) error {
		values++
		if values > maxItemsPerRequest {
			return errTooManyValues
		}
		return checkItemLimit(from, into)
	}
}

// itemLimitedValue decodes one value with limits on list lengths, inside a request that is otherwise decoded without them.
type itemLimitedValue[T any] struct{ value T }

func (c *itemLimitedValue[T]) UnmarshalJSONFrom(from *jsontext.Decoder) error {
	return json.UnmarshalDecode(from, &c.value, itemLimitOptions)
}

// Cost estimates the memory that Decode needs for the structure of data.
func Cost(data []byte) int64 { return 32 * int64(countCommas(data)) }

func countCommas(data []byte) int { return bytes.Count(data, []byte{','}) }

// DecodeMessages decodes {"messages":[...]} and passes one message at a time to the callback, which can stop it early
// by returning an error. The message pointer is valid only during the callback. The request's expectedVersions field is
// stored in *versions.
func DecodeMessages[T any](data []byte, versions *map[string]*int64, each func(*T) error) error {
	var request struct {
		Messages         streamedArray[T]                    `json:"messages"`
		ExpectedVersions itemLimitedValue[map[string]*int64] `json:"expectedVersions"`
	}
	request.Messages.onItem = each
	_, err := decode(data, &request, messageOptions)
	*versions = request.ExpectedVersions.value
	if request.Messages.callbackErr != nil {
		return request.Messages.callbackErr
	}
	return err
}

// streamedArray is an array that is never held as a whole.
type streamedArray[T any] struct {
	onItem      func(*T) error
	item        T
	callbackErr error // the error that the callback returned
}

func (s *streamedArray[T]) UnmarshalJSONFrom(from *jsontext.Decoder) error {
	if from.PeekKind() != jsontext.KindBeginArray {
		return json.UnmarshalDecode(from, new([]T)) // accepts null, and reports the usual type error for anything else
	}
	return eachItem(from, func() error {
		var zero T
		s.item = zero
		if err := json.UnmarshalDecode(from, &s.item); err != nil {
			return err
		}
		s.callbackErr = s.onItem(&s.item)
		return s.callbackErr
	})
}

// eachItem iterates over a JSON array. The callback must consume one item from the decoder per call.
func eachItem(from *jsontext.Decoder, read func() error) error {
	_, err := from.ReadToken()
	for err == nil && from.PeekKind() != jsontext.KindEndArray {
		err = read()
	}
	if err == nil {
		_, err = from.ReadToken()
	}
	return err
}
