package eventstore

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// MaxLabel is the maximum length of a label in bytes.
const MaxLabel = 255

// LabelRule describes what IsLabel accepts.
const LabelRule = "must be UTF-8 without control characters, of at most 255 bytes"

// IsLabel reports whether a text can name a client, a consumer or a member of a group.
// People read these names in lists and logs.
func IsLabel(s string) bool {
	return len(s) <= MaxLabel && utf8.ValidString(s) && strings.IndexFunc(s, unicode.IsControl) < 0
}

// NameRule describes what IsName accepts.
const NameRule = "must be 1 to 255 bytes of printable UTF-8, without a space at the beginning or end, and not . or .."

// maxQualifiedNameLength is the maximum length of a name that holds an AMQP address (rabbitmq.Address.Qualified). It has room for
// a virtual host and a name of 255 bytes each, escaped, and still fits into an index entry.
const maxQualifiedNameLength = 2000

// IsName reports whether a text can name a channel, a replication point, a relay or a schedule. Names are case-sensitive.
// URLs contain them, where . and .. have another meaning.
func IsName(s string) bool {
	fits := len(s) <= MaxLabel || len(s) <= maxQualifiedNameLength && (strings.Contains(s, ".@queue") || strings.Contains(s, ".@exchange"))
	return s != "" && s != "." && s != ".." && fits && utf8.ValidString(s) && strings.Trim(s, " ") == s &&
		strings.IndexFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) < 0
}

// IsActor reports whether an event's actor is the client, or the user, with this name. Clients of a user
// are written as user/client. In a name, * stands for any text, and such a pattern also selects a client of any user.
func IsActor(actor, name string) bool {
	if !strings.Contains(name, "*") {
		rest, found := strings.CutPrefix(actor, name)
		return found && (rest == "" || rest[0] == '/')
	}
	rest := "/" + actor + "/"
	found := actor != ""
	for part := range strings.SplitSeq("/"+name+"/", "*") {
		if found {
			_, rest, found = strings.Cut(rest, part)
		}
	}
	return found
}
