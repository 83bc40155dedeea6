package spec

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"

	"leat/eventstore/domain"
)

// ChannelSpec declares a channel. Missing fields have their defaults.
type ChannelSpec struct {
	Kind   string      `json:"kind,omitempty" enum:"queue,stream,exchange" doc:"kind of the channel; default queue"`
	Mode   string      `json:"mode,omitempty" enum:"standard,fifo" doc:"mode of a queue; default standard"`
	Type   string      `json:"type,omitempty" enum:"direct,fanout,topic,headers" doc:"type of an exchange, which fixes the match type of its links"`
	Policy PolicyPatch `json:"policy,omitzero" doc:"settings of a queue; streams and exchanges have only some of them"`
	AMQP   *AMQPSpec   `json:"amqp,omitempty" doc:"what AMQP clients must say to declare the channel again; an existing channel keeps its own"`
}

// AMQPSpec has the attributes of an AMQP queue or exchange. They do not set its policy.
type AMQPSpec struct {
	VHost      string          `json:"vhost,omitempty" doc:"the only virtual host in which AMQP clients find the channel; default: each one whose prefix its name has"`
	Durable    *bool           `json:"durable,omitempty" doc:"default true"`
	AutoDelete bool            `json:"autoDelete,omitempty"`
	Internal   bool            `json:"internal,omitempty"`
	Arguments  json.RawMessage `json:"arguments,omitempty" doc:"a JSON object, such as {\"x-queue-type\": \"quorum\"}"`
	Fallback   string          `json:"fallback,omitempty" doc:"channel of the dead-letter or alternate exchange; it is connected when an AMQP client declares it"`
	// PolicyArguments are computed from the policies of the virtual host.
	PolicyArguments json.RawMessage `json:"policyArguments,omitempty" doc:"arguments that a RabbitMQ policy replaces with values that no setting expresses, such as a length of 0"`
}

// LinkSpec declares a link. Missing fields have their defaults.
type LinkSpec struct {
	Source     string  `json:"source" doc:"channel that the link leads from"`
	Target     string  `json:"target" doc:"channel that the link leads to"`
	Match      Match   `json:"match,omitzero"`
	RewriteKey *string `json:"rewriteKey,omitempty" maxLength:"255" doc:"routing key of the copies; default: the key of the message"`
	Enabled    *bool   `json:"enabled,omitempty" doc:"default true"`
}

// Match says which messages a link copies. The type of an exchange fixes the match type of its
// links: direct means exact, fanout means all, topic means topic, and headers means headers. Only
// unmatched goes with all types.
type Match struct {
	Type    string          `json:"type,omitempty" enum:"all,exact,topic,headers,unmatched" doc:"unmatched: messages that match no other link of the source; default: the type that the exchange fixes; otherwise headers with headers, topic with a pattern, or all"`
	Pattern *string         `json:"pattern,omitempty" maxLength:"255" doc:"exact: the routing key; topic: words with dots between them, where * is one word and # is any number of words; all, headers: the key of an AMQP binding, which routing ignores"`
	Headers json.RawMessage `json:"headers,omitempty" doc:"headers: a JSON object of names and values. Values are compared with their types, and null stands for any value"`
	Mode    string          `json:"mode,omitempty" enum:"all,any" doc:"headers: whether a message needs all of the headers, the default, or any one"`
}

// WatermillPrefix precedes the topic in the table names of Watermill's SQL publisher.
const WatermillPrefix = "watermill_"

// RelaySpec declares a relay. Missing fields have their defaults.
type RelaySpec struct {
	Topic   string   `json:"topic,omitempty" maxLength:"240" doc:"topic of Watermill's SQL publisher, whose table is watermill_<topic>"`
	Table   string   `json:"table,omitempty" maxLength:"255" doc:"name of the table, instead of topic"`
	Schema  string   `json:"schema,omitempty" maxLength:"255" doc:"schema of the table; default: where the broker's role finds the table, or else public"`
	Channel string   `json:"channel" doc:"channel that gets the rows as messages; it must exist"`
	Key     string   `json:"key,omitempty" maxLength:"255" doc:"name of the metadata whose value becomes the routing key; default: none"`
	Delete  bool     `json:"delete,omitempty" doc:"whether to delete the rows that were moved; then no long transaction holds the relay back"`
	Every   Duration `json:"every,omitempty" doc:"polling interval of the table; default 1s"`
	From    string   `json:"from,omitempty" enum:"earliest,latest,acked" doc:"latest skips the rows that are in the table already, and acked those that every consumer group in watermill_offsets_<topic> has acked; neither goes with delete; default earliest, but a new relay needs it if a group has acked a row"`
}

// MirrorSpec declares a mirror. It has either Stream or Log.
type MirrorSpec struct {
	Stream string `json:"stream,omitempty" doc:"stream whose messages are copied"`
	Log    bool   `json:"log,omitempty" doc:"whether all events of the log are copied, instead of a stream"`
	Target string `json:"target" maxLength:"2000" doc:"where the copies go, such as nats://host:4222/STREAM or kafka://host:9092/topic; instead of a password, it has the name of a variable in the environment of the broker: nats+tls://user:LEAT_MIRROR_PASSWORD@host:4222/STREAM"`
	From   string `json:"from,omitempty" enum:"earliest,latest" doc:"latest leaves out what exists already; default earliest. An existing mirror keeps its offset"`
}

// ScheduleSpec declares a schedule. Missing fields have their defaults.
type ScheduleSpec struct {
	Cron          string          `json:"cron" doc:"when to publish: minute, hour, day of month, month and day of week. Six fields begin with the second"`
	Zone          string          `json:"zone,omitempty" doc:"time zone of cron, such as Europe/Berlin; default UTC"`
	Channel       string          `json:"channel" doc:"channel that gets the messages; it must exist"`
	RoutingKey    string          `json:"routingKey,omitempty" maxLength:"255"`
	Payload       json.RawMessage `json:"payload,omitempty" doc:"any JSON value, kept byte for byte"`
	PayloadBase64 []byte          `json:"payloadBase64,omitzero" doc:"any bytes, in base64"`
	ContentType   string          `json:"contentType,omitempty" doc:"default application/json for payload, and application/octet-stream for payloadBase64"`
	Headers       json.RawMessage `json:"headers,omitempty" doc:"a JSON object; the broker adds leat-schedule and leat-due-at"`
	Priority      int             `json:"priority,omitempty" minimum:"0" maximum:"255"`
	TTL           Duration        `json:"ttl,omitempty" doc:"time after which a message expires; default 0s: never"`

	Overlap string  `json:"overlap,omitempty" enum:"allow,skip" doc:"skip: publish nothing while the last regular run is unfinished; the channel must be a queue. Default allow"`
	Paused  *string `json:"paused,omitempty" maxLength:"255" doc:"reason for pausing the schedule; \"\" resumes it. If absent, a pause stays as it is"`
}

// UserSettings says what a user may do.
type UserSettings struct {
	Role        string       `json:"role,omitempty" enum:"admin,operator,auditor,monitor,application" doc:"default application: the user may do only what its permissions allow"`
	Permissions []Permission `json:"permissions,omitempty" nullable:"false" doc:"rights on some channels, besides those of the role"`
	Claims      []string     `json:"claims,omitempty" nullable:"false" doc:"such as groups=platform: a person whose OIDC token has one of these claims has the rights of the user"`
	Disabled    *bool        `json:"disabled,omitempty" doc:"true: the user can do nothing. If absent, an existing user stays as it is, and a new one is enabled"`
}

// Permission gives rights on all channels whose name matches a pattern.
type Permission struct {
	Channels string   `json:"channels" doc:"pattern of channel names: words with dots between them, where * is one word and # is any number of words"`
	Rights   []string `json:"rights" nullable:"false" keywords:"configure,publish,consume,cancel,recover,read" doc:"some of configure, publish, consume, cancel, recover and read"`
}

// Default content types of the fields payload and payloadBase64.
const (
	ContentJSON  = "application/json"
	ContentBytes = "application/octet-stream"
)

// Payload returns the bytes and the content type of a message that has either payload or payloadBase64.
// The content type stays "" for the default, JSON.
func Payload(payload json.RawMessage, payloadBase64 []byte, contentType string) ([]byte, string, error) {
	var field, rule string
	switch payload = unlessPlaceholder(payload, payloadBase64); {
	case payload != nil && payloadBase64 != nil:
		if sameJSON(payload, payloadBase64) { // a client that forwards a received message may send both fields
			return payloadBase64, contentType, nil
		}
		field, rule = "payloadBase64", "and payload cannot be given together, unless they have the same JSON"
	case payload != nil:
		return payload, contentType, nil
	case payloadBase64 != nil:
		return payloadBase64, cmp.Or(contentType, ContentBytes), nil
	default:
		field, rule = "payload", "is missing: give payload for JSON, or payloadBase64 for any bytes"
	}
	return nil, "", &domain.Error{Code: domain.InvalidField, Field: field, Message: rule, Index: -1}
}

// unlessPlaceholder returns nil for a payload of null beside other bytes in payloadBase64. Many encoders write null for a
// field that is not set.
func unlessPlaceholder(payload json.RawMessage, payloadBase64 []byte) json.RawMessage {
	if string(payload) == "null" && payloadBase64 != nil && !sameJSON(payload, payloadBase64) {
		return nil
	}
	return payload
}

// sameJSON reports whether two texts are the same JSON, even if one has been through a parser that has only floats.
func sameJSON(a, b []byte) bool {
	x, y := jsontext.Value(a).Clone(), jsontext.Value(b).Clone()
	duplicates := jsontext.AllowDuplicateNames(true)
	return x.Canonicalize(duplicates) == nil && y.Canonicalize(duplicates) == nil && bytes.Equal(x, y)
}
