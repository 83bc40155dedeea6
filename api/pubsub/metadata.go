package pubsub

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
	"maps"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"

	"leat/api"
)

// binaryMetadataHeader has the metadata that a header cannot carry, because it is not UTF-8 or contains NUL, encoded as a query
// string. Other clients find a readable version of each value under its own name.
const binaryMetadataHeader = "_watermill_metadata_bytes"

// Metadata keys that Watermill's components set. They are copied here, because importing those packages would add their
// dependencies for all users.
const (
	poisonedKey     = "reason_poisoned"
	replyErrorKey   = "_watermill_requestreply_error"
	requeueCountKey = "_watermill_requeuer_retries"
)

const (
	maxHeaderBytes    = 31 << 10 // the broker takes 32 KiB, and may add its trace context
	maxErrorTextBytes = 2 << 10  // limit on a handler's error text, so that two escaped copies fit in the headers
)

// headersOf encodes a message's UUID and metadata as Leat headers. If they are too large, it truncates the handler
// error text that Watermill adds to poisoned messages and replies. Otherwise the broker would reject such a message on
// every retry.
func headersOf(msg *message.Message) (json.RawMessage, error) {
	if _, reserved := msg.Metadata[UUIDHeader]; reserved {
		return nil, fmt.Errorf("metadata: the name %s is reserved for the UUID", UUIDHeader)
	}
	if !utf8.ValidString(msg.UUID) {
		return nil, fmt.Errorf("UUID %q is not UTF-8", msg.UUID)
	}
	headers, err := encodeHeaders(msg.UUID, msg.Metadata)
	if len(headers) <= maxHeaderBytes {
		return headers, err
	}
	shorter := maps.Clone(msg.Metadata)
	for _, key := range []string{poisonedKey, replyErrorKey} {
		if text := shorter[key]; len(text) > maxErrorTextBytes {
			shorter[key] = strings.ToValidUTF8(text[:maxErrorTextBytes], "") + "…"
		}
	}
	return encodeHeaders(msg.UUID, shorter)
}

func encodeHeaders(uuid string, metadata message.Metadata) (json.RawMessage, error) {
	headers := make(map[string]string, len(metadata)+1)
	exact := url.Values{}
	for name, value := range metadata {
		if name == CausedByHeader || name == receivedCausesKey { // causes are not stored as headers
			continue
		}
		text := sanitizeUTF8(value)
		named := sanitizeUTF8(name) == name
		if named {
			headers[name] = text
		}
		if !named || text != value {
			exact.Set(name, value)
		}
	}
	if len(exact) > 0 {
		headers[binaryMetadataHeader] = exact.Encode()
	}
	headers[UUIDHeader] = uuid
	return json.Marshal(headers)
}

func sanitizeUTF8(text string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(text, "\uFFFD"), "\x00", "\uFFFD")
}

// restoreBinaryMetadata undoes the encoding of encodeHeaders, except for headers that another client has changed since.
func restoreBinaryMetadata(metadata message.Metadata) {
	encoded, found := metadata[binaryMetadataHeader]
	if !found {
		return
	}
	exact, err := url.ParseQuery(encoded)
	if err != nil {
		return
	}
	delete(metadata, binaryMetadataHeader)
	for name := range exact {
		if value := exact.Get(name); sanitizeUTF8(name) != name || metadata[name] == sanitizeUTF8(value) {
			metadata[name] = value
		}
	}
}

// dedupID returns the message's UUID, or a hash of its headers if PoisonQueue or the requeuer is republishing it. They
// reuse the UUID with new metadata, which must not count as a duplicate.
func dedupID(msg *message.Message, headers json.RawMessage) string {
	if msg.UUID == "" || !isPoisoned(msg) && msg.Metadata[requeueCountKey] == "" {
		return msg.UUID
	}
	hash := fnv.New128a()
	hash.Write(headers) // the headers include the UUID, and json.Marshal has sorted them
	return fmt.Sprintf("%x", hash.Sum(nil))
}

func isPoisoned(msg *message.Message) bool {
	_, found := msg.Metadata[poisonedKey]
	return found
}

// setDelay reads the metadata of Watermill's delay component: a duration and a time. The
// time has no fractions of a second, so the duration is more exact. But a message that has
// already waited must not wait for the whole duration again, so setDelay then uses the
// time.
func setDelay(out *api.Message, metadata message.Metadata) error {
	length, until, err := delayOf(metadata)
	if err != nil {
		return err
	}
	now := time.Now()
	switch {
	case until.IsZero() && length > 0:
		out.Delay = api.Duration(length)
	case until.IsZero():
	case length > 0 && now.Add(length).Before(until.Add(time.Second)):
		out.Delay = api.Duration(length)
	case until.After(now):
		out.DeliverAt = &until
	}
	return nil
}

func delayOf(metadata message.Metadata) (length time.Duration, until time.Time, err error) {
	if text := metadata.Get(delay.DelayedForKey); text != "" {
		if length, err = time.ParseDuration(text); err != nil {
			return 0, time.Time{}, fmt.Errorf("metadata: %s: %w", delay.DelayedForKey, err)
		}
	}
	if text := metadata.Get(delay.DelayedUntilKey); text != "" {
		if until, err = time.Parse(time.RFC3339, text); err != nil {
			return 0, time.Time{}, fmt.Errorf("metadata: %s: %w", delay.DelayedUntilKey, err)
		}
	}
	return length, until, nil
}
