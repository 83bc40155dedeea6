package check

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
)

// maxHeaderDepth is the maximum nesting depth of headers, and of AMQP tables.
const maxHeaderDepth = 32

var (
	errHeadersNotObject     = errors.New("must be a JSON object")
	errHeadersTooDeep       = errors.New("must not have more than 32 levels")
	errHeadersJSONBTooLarge = errors.New("must not exceed 32 KiB with their numbers written out in full")
	errHeadersNUL           = errors.New("must not contain NUL")
	errHeadersNumber        = errors.New("has a number that is out of the range of a double")
)

var decoders = sync.Pool{New: func() any { return new(jsontext.Decoder) }}

// Headers accepts a JSON object that jsonb stores without loss: its names are unique, and its numbers are in the
// range of a double. An empty text means no headers.
func Headers(raw json.RawMessage) error {
	if len(raw) == 0 {
		return nil
	}
	from, _ := decoders.Get().(*jsontext.Decoder)
	defer decoders.Put(from)
	from.Reset(bytes.NewBuffer(raw))
	escapes := bytes.IndexByte(raw, '\\') >= 0 // without an escape sequence, the JSON cannot contain NUL
	if from.PeekKind() != jsontext.KindBeginObject {
		return errHeadersNotObject
	}
	for size := len(raw); ; {
		token, err := from.ReadToken()
		if err != nil {
			return fmt.Errorf("%w: %s", errHeadersNotObject, strings.TrimPrefix(err.Error(), "jsontext: "))
		}
		if escapes || token.Kind() == jsontext.KindNumber {
			if err := checkToken(token); err != nil {
				return err
			}
		}
		if token.Kind() == jsontext.KindNumber {
			more := extraBytesInJSONB(token.String())
			if size += more; more > 0 && size > MaxHeaders {
				return errHeadersJSONBTooLarge
			}
		}
		if from.StackDepth() > maxHeaderDepth {
			return errHeadersTooDeep
		}
		if from.StackDepth() == 0 { // the object ends here, and so must the text
			if _, err := from.ReadToken(); !errors.Is(err, io.EOF) {
				return errHeadersNotObject
			}
			return nil
		}
	}
}

// Expansion estimates how many bytes headers grow when jsonb writes out numbers such as 1e100, up to MaxHeaders. It
// runs on every publish before validation, so it only scans for exponents outside strings.
func Expansion(raw json.RawMessage) (more int) {
	quoted := false
	for i := 0; i < len(raw); i++ {
		switch c := raw[i]; {
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case !quoted && (c == 'e' || c == 'E'):
			end := len(raw) - len(bytes.TrimLeft(raw[i+1:], "+-0123456789"))
			more += min(max(extraBytesInJSONB(string(raw[i:end])), 0), maxNumberDigits)
		}
	}
	return min(more, MaxHeaders)
}

// extraBytesInJSONB returns about how many bytes a number gains in jsonb, which writes no exponents.
func extraBytesInJSONB(number string) int {
	at := strings.IndexAny(number, "eE")
	if at < 0 {
		return 0
	}
	exponent, _ := strconv.Atoi(number[at+1:]) // cannot fail: checkNumber has validated the number
	return max(exponent, -exponent) - len(number[at:])
}

// checkToken finds values that jsonb refuses.
func checkToken(token jsontext.Token) error {
	switch token.Kind() {
	case jsontext.KindString:
		if strings.IndexByte(token.String(), 0) >= 0 {
			return errHeadersNUL
		}
	case jsontext.KindNumber:
		return checkNumber(token.String())
	}
	return nil
}

// maxNumberDigits limits a number's length and exponent, because jsonb stores every digit.
const maxNumberDigits = 400

// checkNumber accepts numbers in the range of a double. They may have more digits than a
// double.
func checkNumber(text string) error {
	digits, exponent, _ := strings.Cut(strings.ToLower(text), "e")
	e := 0
	if len(exponent) > 0 {
		var err error
		if e, err = strconv.Atoi(exponent); err != nil {
			return errHeadersNumber
		}
	}
	if len(digits) > maxNumberDigits || e > maxNumberDigits || e < -maxNumberDigits {
		return errHeadersNumber
	}
	n, err := strconv.ParseFloat(text, 64)
	if err != nil || (n == 0 && strings.ContainsAny(digits, "123456789")) {
		return errHeadersNumber
	}
	return nil
}
