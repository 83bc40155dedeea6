package apptx

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// The kinds of Entry. An entry without a kind may be either, as those of release 1.4.0.
const (
	MessageID   = "id"
	BusinessKey = "key"
)

// Entry is what an inbox records for a message. doc.go explains its rows.
type Entry struct {
	Kind string
	// Keys are one or two, which both have to be new. The message shares the first with its republished copies.
	Keys []string
	// Log is the log to which the keys belong if they are message IDs, or else "".
	Log domain.LogID
	// Message is zero for a business key that is independent of a message.
	Message handled.Message

	role             role     // of the first key
	shared           []string // rows that stand for the message too, unless a note says that they belong to another
	sharedIfRecalled []string // rows that do so only with a recall's mark
	inStream         []string // the shared row that is a parked message's key in its stream
}

// MessageEntry returns the entry for the key of a message. Without a kind, it leaves out the message's own ID, which could
// then be taken for a business key.
func MessageEntry(kind string, m handled.Message) Entry {
	origin := m.Origin.String()
	e := Entry{Kind: kind, Log: m.Log, Message: m, Keys: []string{origin}}
	if kind != "" && m.ID != m.Origin {
		e.Keys = append(e.Keys, m.ID.String())
	}
	if !m.Stream && m.PublishedTo == "" {
		e.role = originRow
		return e
	}
	inChannel := origin + "@" + m.Channel
	e.Keys[0] = inChannel
	if m.ID == m.Origin {
		e.shared = []string{origin}
		return e
	}
	f := failureOf(m)
	if f.digest == "" {
		if !m.Stream {
			e.role = copyRow
		}
		return e
	}
	e.Keys[0] += "/" + f.digest
	if f.mayHaveComeBack {
		e.shared = []string{inChannel}
	} else {
		e.sharedIfRecalled = []string{inChannel}
	}
	if f.parkedFrom != "" {
		e.inStream = []string{origin + "@" + f.parkedFrom}
		e.shared = append(e.shared, e.inStream...)
	}
	return e
}

// WithOrigin adds the row of the origin, by which package inbox has known all its copies up to release 1.14.0.
func (e Entry) WithOrigin() Entry {
	if origin := e.Message.Origin.String(); e.role != originRow && !slices.Contains(e.shared, origin) {
		e.shared = append(e.shared, origin)
	}
	return e
}

// failure describes how a forwarded or parked message has come to its channel.
type failure struct {
	digest          string // tells it from the other failures of its origin; "" if the message is no failure
	mayHaveComeBack bool   // it has died in this channel, or a retry loop has led it back to all its subscribers
	parkedFrom      string // the stream, if a point has parked it in this queue
}

// death is an element of the header leat-deaths.
type death struct {
	Queue, Reason, At string
	Count             int64
	To                any
}

func failureOf(m handled.Message) (f failure) {
	var headers map[string]json.RawMessage
	if !bytes.Contains(m.Headers, []byte(`"leat-`)) || json.Unmarshal(m.Headers, &headers) != nil {
		return f
	}
	var deaths []death
	if json.Unmarshal(headers["leat-deaths"], &deaths) != nil || slices.ContainsFunc(deaths, func(d death) bool {
		return d.Queue == "" || d.Reason == "" || d.At == "" || d.Count == 0
	}) {
		deaths = nil // a publisher has set the header
	}
	for i, d := range deaths {
		if d.Queue == m.Channel || i < len(deaths)-1 && d.Reason == "expired" && d.To == m.PublishedTo {
			f.mayHaveComeBack = true
		}
	}
	lines := describeDeaths(deaths, m.Channel)
	var parked struct{ Stream, Point string }
	if json.Unmarshal(headers["leat-parked"], &parked) == nil && parked.Stream != "" && parked.Point != "" && parked.Stream != m.Channel {
		if len(lines) == 0 {
			f.parkedFrom = parked.Stream
		}
		lines = append(lines, "parked "+parked.Point+" "+parked.Stream)
	}
	if len(lines) > 0 {
		slices.Sort(lines)
		sum := sha256.Sum256([]byte(strings.Join(lines, "\n")))
		f.digest = fmt.Sprintf("%x", sum[:8])
	}
	return f
}

// describeDeaths returns a line for each of the deaths that have brought a message to its channel for the first time.
func describeDeaths(deaths []death, channel string) (lines []string) {
	firstHere, lastIndex := "", -1
	for i, d := range deaths {
		if d.Queue == channel {
			lastIndex = i
			if firstHere == "" || d.At < firstHere {
				firstHere = d.At
			}
		}
	}
	for i, d := range deaths {
		if firstHere != "" && d.At >= firstHere {
			continue
		}
		if i < lastIndex && d.Reason == "expired" {
			d.Count = 1 // the delay queue that has brought it here is also in the retry loop
		}
		lines = append(lines, fmt.Sprintf("%s %d %s %s", d.At, d.Count, d.Reason, d.Queue))
	}
	return lines
}

// rows returns the rows of an entry. Those of a recalled copy decide with its mark.
func (e Entry) rows() (rows []row) {
	add := func(texts []string, role role, suffix string, decides bool) {
		for _, text := range texts {
			rows = append(rows, row{text: text + suffix, role: role, decides: decides})
		}
	}
	mark := api.RecallOf(e.Message.Headers)
	if mark == "" {
		add(e.Keys[:1], e.role, "", true)
		add(e.Keys[1:], exclusiveRow, "", true)
		add(e.shared, sharedRow, "", true)
		return rows
	}
	add(e.Keys[:1], e.role, "", false) // these two stop the original, should that come later
	add(e.inStream, sharedRow, "", false)
	add(e.Keys[:1], e.role, "#"+mark, true)
	add(slices.Concat(e.sharedIfRecalled, e.shared), sharedRow, "#"+mark, true)
	return rows
}
