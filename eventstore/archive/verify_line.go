package archive

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"leat/eventstore"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// checkLine rejects a line with content that its event's digest does not cover, because readers of the archive get the
// line verbatim.
func checkLine(e *wire.Event, line []byte) error {
	published := e.Kind == string(eventstore.MessagePublished)
	switch {
	case e.Payload != nil && e.PayloadBase64 != nil:
		return errors.New("it has two payloads")
	case !published && (e.Payload != nil || e.PayloadBase64 != nil || e.ContentType != ""):
		return errors.New("only a published message has a payload and a content type")
	case published && !slices.Equal(e.Messages, []eventstore.MessageID{eventstore.MessageID(e.Position)}):
		return errors.New("the id of a published message is its position")
	}
	if err := tree.CheckTimes(e); err != nil {
		return err
	}
	if own := e.AppendLine(nil); bytes.Equal(own[:len(own)-1], line) {
		return nil
	}
	return checkMembers(line)
}

// checkMembers refuses unknown and repeated members. Only a payload may repeat names within itself.
func checkMembers(line []byte) error {
	if err := json.Unmarshal(line, new(wire.Event), anyPayload, json.RejectUnknownMembers(true)); err != nil {
		return err
	}
	decoder, seen := jsontext.NewDecoder(bytes.NewReader(line), anyPayload), map[string]bool{}
	_, err := decoder.ReadToken()
	for err == nil && decoder.PeekKind() == '"' {
		var name jsontext.Token
		if name, err = decoder.ReadToken(); err != nil {
			break
		}
		if seen[name.String()] {
			return fmt.Errorf("it repeats the member %q", name.String())
		}
		seen[name.String()] = true
		err = decoder.SkipValue()
	}
	return err
}
