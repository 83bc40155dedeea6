// Package filter finds the files of an archive that may have a value, with one request for up to thousands of files.
//
// A term is the hash of a whole value, without the name of its field. Each file has a Bloom filter of its terms, which is cut
// into 4^n cells. A term's hash picks the one cell that has its bits.
//
// An index stores filters with the same number of cells side by side, so that row i has cell i of each, followed by a checksum.
// A probe reads one row of each index. A new file gets an index of its own, and merges combine ten indexes into one.
//
//	           file 1   file 2   file 3
//	row 0    │ cell 0 │ cell 0 │ cell 0 │ checksum
//	row 1    │ cell 1 │ cell 1 │ cell 1 │ checksum
//
// A filter can confirm a guess at a value, so each is encrypted with a random key. Only the file's entry in the manifest has that
// key, together with the filter's place. An erasure replaces the entry, which turns the old filter into noise without touching
// its index. The entry is bound to the file's digest, so it is never used for another version of the file.
package filter

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"hash/fnv"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// Term is the hash of a value.
type Term uint64

// TextTerm returns the term of a text.
func TextTerm(text string) Term {
	sum := fnv.New64a()
	sum.Write([]byte(text))
	return Term(mix(sum.Sum64()))
}

// CauseTerm returns the term of a cause.
func CauseTerm(id domain.MessageID) Term { return Term(mix(uint64(id))) }

// mix is the finalizer of SplitMix64.
func mix(n uint64) uint64 {
	n = (n ^ n>>30) * 0xbf58476d1ce4e5b9
	n = (n ^ n>>27) * 0x94d049bb133111eb
	return n ^ n>>31
}

// Extractor finds the terms of events. The zero value is ready to use.
type Extractor struct {
	decoder jsontext.Decoder
}

// Append appends the terms of an event's channel, actor, dedup ID and headers. The caller adds its routing keys and causes.
//
// A copy gets no terms of its origin, because an erasure of that message need not rewrite the file of the copy.
func (x *Extractor) Append(terms []Term, e *wire.Event) []Term {
	if e.Channel != "" {
		terms = append(terms, TextTerm(e.Channel))
	}
	for part := range strings.SplitSeq(e.Actor, "/") {
		if part != "" {
			terms = append(terms, TextTerm(part))
		}
	}
	if bytes.Contains(e.Data, []byte(`"dedupId"`)) {
		var data struct {
			DedupID string `json:"dedupId"`
		}
		if json.Unmarshal(e.Data, &data) == nil {
			terms = append(terms, TextTerm(data.DedupID))
		}
	}
	return x.appendScalars(terms, e.Headers)
}

// appendScalars appends the terms of the strings, numbers and booleans at any depth of a JSON value. Events and queries
// both get their header terms from here: a value that equals or contains another has all of its scalars.
func (x *Extractor) appendScalars(terms []Term, value []byte) []Term {
	if len(value) == 0 {
		return terms
	}
	d := &x.decoder
	d.Reset(bytes.NewBuffer(value), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	for {
		token, err := d.ReadToken()
		if err != nil {
			return terms
		}
		switch token.Kind() {
		case '"', '0', 't', 'f':
			if parent, tokens := d.StackIndex(d.StackDepth()); parent != '{' || tokens%2 == 0 { // not the name of a member
				terms = append(terms, scalarTerm(token.String()))
			}
		default:
		}
	}
}

var numberPattern = regexp.MustCompile(`^(-?)(\d+)(?:\.(\d+))?(?:[eE]([+-]?\d+))?$`)

// maxPlainZeros is how many zeros may end an integer whose term is that of its text.
const maxPlainZeros = 30

// scalarTerm returns the term of a header value. A number has the same term in all its forms, also as a string.
func scalarTerm(text string) Term {
	if strings.Trim(text, "0123456789+-.eE") != "" {
		return TextTerm(text)
	}
	parts := numberPattern.FindStringSubmatch(text)
	if parts == nil {
		return TextTerm(text)
	}
	sign, all := parts[1], strings.TrimLeft(parts[2]+parts[3], "0")
	digits := strings.TrimRight(all, "0")
	exponent, _ := strconv.ParseInt(parts[4], 10, 32) // 0 if there is none
	exponent += int64(len(all) - len(digits) - len(parts[3]))
	switch {
	case digits == "":
		return TextTerm("0")
	case exponent >= 0 && exponent <= maxPlainZeros:
		return TextTerm(sign + digits + strings.Repeat("0", int(exponent)))
	default:
		return TextTerm(sign + digits + "e" + strconv.FormatInt(exponent, 10))
	}
}

// Query is a condition that an event meets only if it has a term of each clause. nil is met by all events. Concatenate
// queries to require both, the rarer one first.
type Query []Clause

// Clause lists alternative terms.
type Clause struct {
	Terms []Term
	// OfKeys means that the terms are routing keys or causes, which the indexes of releases before 1.16.0 have too.
	OfKeys bool
}

// anyOf selects the events with any of the names. The empty one has no term, so it may be in any event.
func anyOf(ofKeys bool, names ...string) Query {
	if slices.Contains(names, "") {
		return nil
	}
	c := Clause{OfKeys: ofKeys}
	for _, name := range names {
		c.Terms = append(c.Terms, TextTerm(name))
	}
	return Query{c}
}

// Keys selects the events with any of the routing keys, or all if one is "".
func Keys(keys ...string) Query { return anyOf(true, keys...) }

// Causes selects the messages that any of the given ones has caused.
func Causes(ids ...domain.MessageID) Query {
	c := Clause{OfKeys: true}
	for _, id := range ids {
		c.Terms = append(c.Terms, CauseTerm(id))
	}
	return Query{c}
}

// Channels selects the events of any of the channels, or all if one is "".
func Channels(names ...string) Query { return anyOf(false, names...) }

// DedupID selects the events with a dedup ID, or all for "".
func DedupID(id string) Query { return anyOf(false, id) }

// Actor selects the events for which eventstore.IsActor holds. Such an actor has each part of the name that lacks a wildcard.
func Actor(name string) (q Query) {
	for _, part := range slices.Backward(strings.Split(name, "/")) { // a client is rarer than its user
		if !strings.Contains(part, "*") {
			q = append(q, anyOf(false, part)...)
		}
	}
	return q
}

// HeaderText selects the events that have a header value with this text at any depth. The text of an object or array is its JSON.
func HeaderText(text string) Query {
	scalar := Query{{Terms: []Term{scalarTerm(text)}}}
	if strings.IndexAny(text, "{[") == 0 && json.Valid([]byte(text)) {
		return Either(scalar, Headers(json.RawMessage(text)))
	}
	return scalar
}

// Headers selects the events whose headers contain a JSON value, as erasure.Headers matches it.
func Headers(wanted json.RawMessage) (q Query) {
	var value any // decoding leaves only the last of the members with the same name
	decoder := json.NewDecoder(bytes.NewReader(wanted))
	decoder.UseNumber()
	if decoder.Decode(&value) != nil {
		return nil
	}
	text, err := json.Marshal(value)
	if err != nil {
		return nil
	}
	for _, t := range new(Extractor).appendScalars(nil, text) {
		q = append(q, Clause{Terms: []Term{t}})
	}
	return q
}

// Value selects the events that have a text as a routing key, a dedup ID or a scalar header value.
func Value(text string) Query {
	if text == "" {
		return nil
	}
	return Query{{Terms: slices.Compact([]Term{TextTerm(text), scalarTerm(text)})}}
}

// Either selects the events that either query selects.
func Either(a, b Query) (q Query) {
	for _, x := range a {
		for _, y := range b {
			q = append(q, Clause{Terms: slices.Concat(x.Terms, y.Terms), OfKeys: x.OfKeys && y.OfKeys})
		}
	}
	return q
}
