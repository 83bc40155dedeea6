package evidence

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// ProofFormat is the Format of a Proof.
const ProofFormat = "leat-proof-1"

// Proof shows that the events of a message, its origin, copies and corrections are in the log.
type Proof struct {
	Format      string           `json:"format" doc:"leat-proof-1"`
	MessageID   domain.MessageID `json:"messageId"`
	Checkpoint  string           `json:"checkpoint" doc:"a signed C2SP checkpoint"`
	Since       int64            `json:"since,omitempty" doc:"size of the older checkpoint that consistency is about"`
	Consistency [][]byte         `json:"consistency,omitempty" nullable:"false" doc:"RFC 6962 consistency proof from that size"`
	Truncated   bool             `json:"truncated,omitempty" doc:"true: events were left out, because the family is very large, the log has a gap, or an earlier release sealed them"`
	Events      []ProofEvent     `json:"events" nullable:"false" doc:"the history, the declarations of its channels, and the records of erasures"`
}

// ProofEvent is an event with its inclusion proof.
type ProofEvent struct {
	Event  wire.Event            `json:"event" doc:"the event without its erasable fields"`
	Fields map[string]ProofField `json:"fields,omitempty" doc:"those of payload, routingKey, headers, data and contentType that the event has"`
	Index  int64                 `json:"index" doc:"of the event's leaf"`
	Path   [][]byte              `json:"path,omitempty" nullable:"false" doc:"RFC 6962 inclusion proof"`
}

// ProofField is an event field in a proof: either its value and salt or, if the value is withheld, only its salted
// hash. Values are strings, so that reformatting the file does not change their bytes.
type ProofField struct {
	Text     *string `json:"text,omitempty"`
	Base64   []byte  `json:"base64,omitempty" doc:"the value, if it is not UTF-8"`
	Salt     []byte  `json:"salt,omitempty"`
	Withheld []byte  `json:"withheld,omitempty" doc:"the commitment to a value that the caller may not read, or that belongs to other messages too"`
}

// Verified is what a proof shows.
type Verified struct {
	MessageID  domain.MessageID `json:"messageId"`
	Checkpoint Checkpoint       `json:"checkpoint"`
	Truncated  bool             `json:"truncated,omitempty"` // as stated by the proof; not verifiable
	Events     []VerifiedEvent  `json:"events"`
	// The number of the proof's message.erased events after the older checkpoint; nil if none was given.
	ErasuresSince *int `json:"erasuresSinceCheckpoint,omitempty"`
}

// VerifiedEvent is an event that is in the log.
type VerifiedEvent struct {
	wire.Event
	Erased   []string `json:"erased,omitempty"`   // fields that an erasure has rewritten; the event has their new values
	Withheld []string `json:"withheld,omitempty"` // fields whose values the proof lacks

	Leaf []byte `json:"-"` // the leaf of the Merkle tree

	erasureClaims []tree.Claim
}

// ParseProof parses a proof. It rejects unknown and repeated members, which a reader might take for verified.
func ParseProof(text []byte) (*Proof, error) {
	var p Proof
	if err := json.Unmarshal(text, &p, json.RejectUnknownMembers(true)); err != nil {
		return nil, fmt.Errorf("this is not a proof of leat trace --proof: %w", err)
	}
	return &p, nil
}

// Verify verifies the signature of the checkpoint, and that each event is in its tree and belongs to the
// message's family. If older is not nil, it also verifies that the log has only grown since then.
func (p *Proof) Verify(keys *Trusted, older *Checkpoint) (v Verified, err error) {
	if p.Format != ProofFormat {
		return v, fmt.Errorf("the proof has the format %q, not %q", p.Format, ProofFormat)
	}
	v = Verified{MessageID: p.MessageID, Truncated: p.Truncated}
	if v.Checkpoint, err = keys.Open(p.Checkpoint); err != nil {
		return Verified{}, err
	}
	if older != nil {
		if older.Size < v.Checkpoint.Size && older.Size != p.Since {
			return Verified{}, errors.New("the proof does not refer to the given checkpoint: make it with leat trace --proof --checkpoint")
		}
		path := p.Consistency
		if older.Size != p.Since {
			path = nil
		}
		if err := v.Checkpoint.Extends(*older, path); err != nil {
			return Verified{}, err
		}
	}
	if v.Events, err = p.VerifyEvents(v.Checkpoint); err != nil {
		return Verified{}, err
	}
	if older != nil {
		v.ErasuresSince = new(0)
		for i := range p.Events {
			if p.Events[i].Index >= older.Size && p.Events[i].Event.Kind == "message.erased" {
				*v.ErasuresSince++
			}
		}
	}
	return v, nil
}

// VerifyEvents verifies the proof's events against a checkpoint that the caller already trusts. It checks no signature.
func (p *Proof) VerifyEvents(c Checkpoint) (events []VerifiedEvent, err error) {
	records, err := p.recordedRewrites()
	if err != nil {
		return nil, err
	}
	for i := range p.Events {
		e := &p.Events[i]
		opened, err := e.rebuildAndHash(records)
		if err != nil {
			return nil, fmt.Errorf("event %d: %w", e.Event.Position, err)
		}
		path, ok := hashesFromBytes(e.Path)
		if !ok || tlog.CheckRecord(path, c.Size, tlog.Hash(c.Root), e.Index, tlog.RecordHash(opened.Leaf)) != nil {
			return nil, fmt.Errorf("event %d differs from what was sealed", e.Event.Position)
		}
		if i > 0 && e.Index <= p.Events[i-1].Index {
			return nil, fmt.Errorf("event %d is out of order", e.Event.Position)
		}
		events = append(events, opened)
	}
	if !slices.ContainsFunc(events, func(e VerifiedEvent) bool { return e.Names(p.MessageID) }) {
		return nil, fmt.Errorf("the proof has no event of message %d", p.MessageID)
	}
	if err := checkFamily(p.MessageID, events); err != nil {
		return nil, err
	}
	if err := checkErasures(events); err != nil {
		return nil, err
	}
	return events, nil
}

// Names reports whether the event concerns a message.
func (e *VerifiedEvent) Names(id domain.MessageID) bool {
	return slices.Contains(e.Messages, id) || slices.ContainsFunc(e.Ranges, func(r [2]domain.MessageID) bool { return r[0] <= id && id <= r[1] })
}

// rebuildAndHash rebuilds the full event from the fields that the proof lists separately, and computes its Merkle leaf.
func (e *ProofEvent) rebuildAndHash(records *tree.Segment) (v VerifiedEvent, err error) {
	v.Event = e.Event
	if err := tree.CheckTimes(&v.Event); err != nil {
		return v, err
	}
	if c := v.Content; c.Payload != nil || c.PayloadBase64 != nil || c.ContentType != "" || c.Headers != nil || v.Data != nil || v.RoutingKey != nil {
		return v, errors.New("it has a value outside of fields")
	}
	var (
		values      tree.Values
		commitments tree.Commitments
		known       int
	)
	for i, name := range tree.FieldNames {
		if field, present := e.Fields[name]; present {
			if values[i], commitments[i], err = field.valueAndCommitment(); err != nil {
				return v, fmt.Errorf("its %s %w", name, err)
			}
			known++
			if values[i] == nil {
				v.Withheld = append(v.Withheld, name)
			}
		}
	}
	if known != len(e.Fields) {
		return v, errors.New("it has an unknown field")
	}
	values.Into(&v.Event)
	for _, c := range records.Claims(&v.Event, &commitments) {
		if slices.Contains(v.Withheld, c.Field) {
			continue
		}
		if err := c.Check(); err != nil {
			return v, err
		}
		commitments[c.Index] = c.Sealed
		v.erasureClaims = append(v.erasureClaims, c)
	}
	v.Leaf = tree.AppendLeaf(nil, &e.Event, &commitments)
	return v, nil
}

func (f *ProofField) valueAndCommitment() (value []byte, commitment domain.Digest, err error) {
	switch {
	case len(f.Withheld) == len(commitment) && f.Text == nil && f.Base64 == nil && domain.Digest(f.Withheld) != commitment:
		return nil, domain.Digest(f.Withheld), nil
	case f.Withheld != nil || len(f.Salt) != len(tree.Salt{}) || (f.Text == nil) == (f.Base64 == nil):
		return nil, commitment, errors.New("must have one value and a salt")
	}
	value = f.Base64
	if f.Text != nil {
		value = append([]byte{}, *f.Text...)
	}
	return value, tree.Commit(tree.Salt(f.Salt), value), nil
}
