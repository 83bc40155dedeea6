package lookup

import (
	"bytes"
	"encoding/base64"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/domain"
)

// sieve rules out lines of NDJSON by their bytes, which is several times faster than decoding them. When in doubt, it keeps a line.
type sieve struct {
	kinds    []domain.Kind   // nil: all
	channels map[string]bool // nil: all
	own      needles         // what a wanted line has itself
	content  needles         // what a copy may have from its origin instead

	lacks map[string]needleSet // of the content, for each publish that has passed, by its position
}

// Sieve returns a function that reports whether a line may be that of a wanted event, or nil if any line may be. The function
// is not safe for concurrent use.
func (q *Query) Sieve() func(line []byte) bool {
	v := &sieve{kinds: q.Kinds, lacks: map[string]needleSet{}}
	v.own.add(false, q.Key, longest(strings.Split(q.Actor, "*")))
	content := &v.own
	if q.Arrivals {
		content = &v.content
		v.kinds = []domain.Kind{eventstore.MessagePublished, eventstore.MessageCopied}
	}
	content.add(false, slices.Concat([]string{q.DedupID, q.Value}, q.Headers, q.Payload)...)
	content.add(true, q.Words...)
	if q.Channels != nil {
		v.channels = map[string]bool{}
		for _, name := range q.Channels {
			v.channels[name] = true
		}
	}
	// The caller goes on to read the histories of all arrivals, so it needs their blocks decoded anyway.
	if len(v.own)+len(v.content) == 0 && (q.Arrivals || len(v.kinds) == 0 && v.channels == nil) {
		return nil
	}
	return v.keeps
}

// lineHead has the first fields of an event's line, as they are written there.
type lineHead struct{ position, kind, channel []byte }

// parseHead returns false if a line does not begin as wire.Event.AppendLine begins it.
func parseHead(line []byte) (h lineHead, ok bool) {
	rest, hasPosition := bytes.CutPrefix(line, []byte(`{"position":`))
	h.position, rest, _ = bytes.Cut(rest, []byte(","))
	rest, hasTime := bytes.CutPrefix(rest, []byte(`"at":"`))
	_, rest, _ = bytes.Cut(rest, []byte(`"`))
	rest, hasKind := bytes.CutPrefix(rest, []byte(`,"kind":"`))
	h.kind, rest, _ = bytes.Cut(rest, []byte(`"`))
	if rest, hasChannel := bytes.CutPrefix(rest, []byte(`,"channel":"`)); hasChannel {
		h.channel, _, _ = bytes.Cut(rest, []byte(`"`))
	}
	return h, hasPosition && hasTime && hasKind && bytes.IndexByte(h.kind, '\\') < 0
}

func (v *sieve) keeps(line []byte) bool {
	h, ok := parseHead(line)
	if !ok {
		return true
	}
	if !v.allowsKind(h.kind) {
		return false
	}
	lacks := v.content.missingFrom(line)
	switch {
	case len(v.content) == 0:
	case string(h.kind) == string(eventstore.MessagePublished): // its copies may be in a wanted channel, even if it is not
		v.lacks[string(h.position)] = lacks
	case v.mayInherit(line, lacks):
		lacks = 0
	}
	return lacks == 0 && v.allowsChannel(h.channel) && v.own.missingFrom(line) == 0
}

func (v *sieve) allowsKind(kind []byte) bool {
	if len(v.kinds) == 0 || slices.ContainsFunc(v.kinds, func(k domain.Kind) bool { return string(k) == string(kind) }) {
		return true
	}
	return eventdata.MayBeRenamed(kind)
}

func (v *sieve) allowsChannel(name []byte) bool {
	return v.channels == nil || name == nil || v.channels[string(name)] || bytes.IndexByte(name, '\\') >= 0
}

// mayInherit reports whether one of the origins of a line's copies may have what the line lacks.
func (v *sieve) mayInherit(line []byte, lacks needleSet) bool {
	_, origins, _ := bytes.Cut(line, []byte(`,"originMessageIds":[`))
	origins, _, _ = bytes.Cut(origins, []byte("]"))
	for origin := range bytes.SplitSeq(origins, []byte(",")) {
		if v.lacks[string(origin)]&lacks == 0 { // an origin that has not passed lacks nothing
			return true
		}
	}
	return false
}

// needle is a text that a line must contain, unless a \u escape hides it.
type needle struct {
	text  []byte
	folds bool // the line may have it in upper case
}

type (
	needles   []needle
	needleSet uint8 // has a bit for each of the needles
)

const maxNeedles = 8

// add adds the longest part of each text that JSON neither has to escape nor may surround by spaces.
func (list *needles) add(anyCase bool, texts ...string) {
	for _, text := range texts {
		part := longest(strings.FieldsFunc(text, func(c rune) bool {
			return c < ' ' || c == utf8.RuneError || strings.ContainsRune(`"\/{}[]:,`, c)
		}))
		if number := longest(strings.FieldsFunc(part, mayHaveCase)); anyCase && len(number) > 3 { // spares lowering each line
			part = number
		}
		if part != "" && len(*list) < maxNeedles {
			*list = append(*list, needle{[]byte(part), anyCase && strings.ContainsFunc(part, mayHaveCase)})
		}
	}
}

func mayHaveCase(c rune) bool { return c >= utf8.RuneSelf || unicode.IsLetter(c) }

func longest(texts []string) (found string) {
	for _, text := range texts {
		if len(text) > len(found) {
			found = text
		}
	}
	return found
}

// missingFrom returns the needles that an event surely does not have, given its line.
func (list needles) missingFrom(line []byte) needleSet {
	missing := list.missingFromText(line)
	if missing == 0 {
		return 0
	}
	_, encoded, binary := bytes.Cut(line, []byte(`Base64":"`))
	if !binary {
		return missing
	}
	encoded, _, _ = bytes.Cut(encoded, []byte(`"`))
	payload, err := base64.StdEncoding.AppendDecode(nil, encoded)
	if err != nil {
		return 0
	}
	return missing & list.missingFromText(payload)
}

func (list needles) missingFromText(text []byte) (missing needleSet) {
	var lower []byte
	for i, n := range list {
		searched := text
		if n.folds {
			if lower == nil {
				lower = bytes.ToLower(text)
			}
			searched = lower
		}
		if !bytes.Contains(searched, n.text) {
			missing |= 1 << i
		}
	}
	if missing != 0 && bytes.Contains(text, []byte(`\u`)) {
		return 0
	}
	return missing
}
