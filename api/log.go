package api

import (
	"encoding/json"
	"fmt"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

// Seal is the latest link in the log's tamper-evident hash chain. Its digest covers the log up to a position.
type Seal struct {
	To       domain.Position `json:"to" doc:"last position that the digest covers; it also covers all positions before"`
	Digest   string          `json:"digest" doc:"SHA-256, in hexadecimal; keep it in another system to prove later that nothing has changed"`
	At       time.Time       `json:"at" doc:"when the seal was made"`
	Position domain.Position `json:"position" doc:"position of the seal's log.sealed event"`
}

// SealResult is the response to a request to seal the log, which extends its hash chain over new events.
type SealResult struct {
	Seal *Seal `json:"seal,omitempty" doc:"the last seal; absent if there was never an event to seal"`
}

// ChainPage is the result of verifying a part of the log's hash chain.
type ChainPage struct {
	Seals           int             `json:"seals" doc:"number of seals that were verified"`
	Events          int64           `json:"events" doc:"number of events that were digested"`
	Bytes           int64           `json:"bytes" doc:"bytes that were digested"`
	From            domain.Position `json:"from" doc:"first position of this part of the log"`
	To              domain.Position `json:"to" doc:"last position that the last seal of this part covers; less than from if there are no more seals"`
	Digest          string          `json:"digest" doc:"digest of the last seal of this part"`
	Previous        string          `json:"previous" doc:"digest of the seal before this part; zeros at the beginning of the chain"`
	Seal            domain.Position `json:"seal,omitempty" doc:"position of the log.sealed event of the last seal"`
	Faults          []ChainFault    `json:"faults" nullable:"false" doc:"parts of the log that are not as they were sealed"`
	Met             bool            `json:"met" doc:"true: a seal of this part has the expected digest"`
	SettledPosition domain.Position `json:"settledPosition"`
	NextCursor      string          `json:"nextCursor,omitempty" doc:"absent at the end of the chain"`

	ErasedEvents int64             `json:"erasedEvents,omitempty" doc:"number of events whose fields an erasure has rewritten"`
	Erasures     []domain.Position `json:"erasures,omitempty" nullable:"false" doc:"the message.erased events of this part, and those that account for its rewritten fields"`

	Missing [][2]domain.Position `json:"missing,omitempty" nullable:"false" doc:"first and last positions of the gaps of the log that begin in this part"`
}

// ChainFault is a range of the log that no longer matches its seal (recorded digest).
type ChainFault struct {
	Kind   string          `json:"kind" enum:"changed,removed,added,seal,link" doc:"changed, removed or added: there are other, fewer or more events than were sealed; seal: no sealer wrote this seal; link: the seal does not continue the seal before"`
	From   domain.Position `json:"from" doc:"first position where the fault may be"`
	To     domain.Position `json:"to" doc:"last position where the fault may be"`
	Seal   domain.Position `json:"seal,omitempty" doc:"position of the log.sealed event that shows the fault"`
	Sealed int64           `json:"sealed" doc:"number of events that were sealed there"`
	Found  int64           `json:"found" doc:"number of events that are there now"`
	Detail string          `json:"detail"`
}

// ChainPageOf converts a page of hash chain verification results to its JSON type.
func ChainPageOf(p domain.ChainPage) ChainPage {
	page := ChainPage{
		Seals: p.Seals, Events: p.Events, Bytes: p.Bytes, From: p.Begin.To + 1, To: p.End.To, Digest: p.End.Digest.String(),
		Previous: p.Begin.Digest.String(), Seal: p.End.Seal,
		Faults: make([]ChainFault, len(p.Faults)), Met: p.Met, SettledPosition: p.Settled, ErasedEvents: p.Erased, Erasures: p.Erasures,
		Missing: p.Missing,
	}
	for i, f := range p.Faults {
		page.Faults[i] = ChainFault{
			Kind: string(f.Kind), From: f.From, To: f.To, Seal: f.Seal, Sealed: f.Sealed, Found: f.Found, Detail: f.Detail,
		}
	}
	if p.More {
		page.NextCursor = p.End.String()
	}
	return page
}

// SealOf converts a seal (a recorded digest of the log) to its JSON type. It returns nil if there is none.
func SealOf(s *domain.Seal, at time.Time) *Seal {
	if s == nil {
		return nil
	}
	return &Seal{To: s.To, Digest: s.Digest.String(), At: at.UTC(), Position: s.Position}
}

// Log describes the partitions of the log.
type Log struct {
	Begin      domain.Position `json:"begin" doc:"the log is complete from this position on"`
	Seal       *Seal           `json:"seal,omitempty" doc:"the last seal"`
	Sealing    bool            `json:"sealing,omitempty" doc:"true: this broker seals the log periodically"`
	Partitions []LogPartition  `json:"partitions" nullable:"false"`
}

// LogPartition is a partition of the log.
type LogPartition struct {
	Name     string          `json:"name" doc:"name of the table, in the schema leat"`
	From     domain.Position `json:"from" doc:"first position"`
	To       domain.Position `json:"to" doc:"last position"`
	Events   int64           `json:"events" doc:"estimated number of events; -1 if it is not known yet"`
	Bytes    int64           `json:"bytes" doc:"bytes on disk, with indexes"`
	FirstAt  *time.Time      `json:"firstAt,omitempty" doc:"time of the first event"`
	LastAt   *time.Time      `json:"lastAt,omitempty" doc:"time of the last event"`
	Settled  bool            `json:"settled" doc:"true: no open transaction can add events any more"`
	Sealed   bool            `json:"sealed" doc:"true: the whole partition is sealed"`
	Archived bool            `json:"archived" doc:"true: the whole partition is archived"`
	Pins     []LogPin        `json:"pins" nullable:"false" doc:"what needs this or an earlier partition; messages, unplaced, stream and dedup keep only their own events"`
}

// LogPin is a reason, such as messages still in a queue, why retention must keep log events at or after a given
// position.
type LogPin struct {
	What     string          `json:"what" doc:"what needs the partition: messages (of a queue, dead letters included), unplaced (messages that are not in their queues yet), stream (messages that it keeps), dedup, republish (of the source channel), checkpoint, projection or mirror (of the log; the name is in channel), archive (a nightly one; its location is in channel); or the state of the partition: open, young, unsealed, unarchived"`
	Channel  string          `json:"channel,omitempty"`
	Position domain.Position `json:"position" doc:"first position that is needed"`
}

// ArchivedRange says which range of the log a file of an archive has.
type ArchivedRange struct {
	From   domain.Position `json:"from"`
	To     domain.Position `json:"to" doc:"last position; a seal ends there"`
	Events int64           `json:"events"`
	File   string          `json:"file"`
	SHA256 string          `json:"sha256" doc:"digest of the file, in hexadecimal"`
	Digest string          `json:"digest" doc:"digest of the seal that ends there"`
	Erased domain.Position `json:"erased,omitempty" doc:"the file was rewritten without the messages that were erased up to this position; then the range may have left the log"`
}

// ArchiveResult is the response to an ArchivedRange.
type ArchiveResult struct {
	Position domain.Position `json:"position" doc:"position of the log.archived event"`
	Receipt  string          `json:"receipt,omitempty" doc:"with erased: a note that confirms the file to an archive which gets no further events; signed if the broker has a key"`
}

// LogTransactions lists the spans of transactions in a range of the log, within which the log must not be split.
type LogTransactions struct {
	Spans [][2]domain.Position `json:"spans" nullable:"false" doc:"first and last positions of transactions whose events have different times; neighbours are merged, so that there are at most 1,000"`
}

// LogOf converts the state of the log to its API representation.
func LogOf(state domain.LogState, seal *Seal) Log {
	log := Log{Begin: state.Begin, Seal: seal, Partitions: make([]LogPartition, len(state.Partitions))}
	for i, p := range state.Partitions {
		log.Partitions[i] = LogPartition{
			Name: p.Name, From: p.Low, To: p.High - 1, Events: p.Events, Bytes: p.Bytes, FirstAt: utcOrNil(p.FirstAt), LastAt: utcOrNil(p.LastAt),
			Settled: p.Settled, Sealed: p.Sealed, Archived: p.Archived, Pins: make([]LogPin, len(p.Pins)),
		}
		for j, pin := range p.Pins {
			log.Partitions[i].Pins[j] = LogPin(pin)
		}
	}
	return log
}

func utcOrNil(at *time.Time) *time.Time {
	if at == nil {
		return nil
	}
	return new(at.UTC())
}

// Proof is cryptographic evidence that the events of a message and its copies are in the log.
type Proof = evidence.Proof

// LogCheckpoint is the last signed checkpoint of the log.
type LogCheckpoint struct {
	Checkpoint  string          `json:"checkpoint" doc:"a signed note in the format of c2sp.org/tlog-checkpoint; empty until there is an event to seal"`
	To          domain.Position `json:"to" doc:"last position that it covers"`
	Digest      string          `json:"digest,omitempty" doc:"of the seal that has its root; absent if the log has changed"`
	Consistency [][]byte        `json:"consistency,omitempty" nullable:"false" doc:"RFC 6962 consistency proof from the size since; absent unless the tree is larger"`
	SinceTo     domain.Position `json:"sinceTo,omitempty" doc:"last position that the checkpoint of the size since covers"`
	Keys        []string        `json:"keys,omitempty" nullable:"false" doc:"public keys of this broker, newest first, and then the same keys under the name of the checkpoint's origin"`
}

// LogSegments is a page of Merkle tree segments, as archives store them.
type LogSegments struct {
	Segments []json.RawMessage `json:"segments" nullable:"false" doc:"hashes and salts for each seal; to is its last position"`
}

const (
	// LogHeader has the ID of the log in every HTTP response. In a request, it says which log the request's IDs, receipts
	// and offsets belong to. If that is another log, the causes of a publish are foreign, and other requests fail with
	// wrong_log.
	LogHeader = "Leat-Log"
	// CauseLogHeader is the message header that says which log the causes of a published message belong to.
	CauseLogHeader = domain.CauseLogHeader
	// ForeignCausesHeader is the message header that keeps causes of another log.
	ForeignCausesHeader = domain.ForeignCausesHeader
)

// LogIdentity says which log a broker serves.
type LogIdentity struct {
	ID   domain.LogID `json:"id" doc:"16 hexadecimal digits; every copy and restore of the database has the same ID"`
	Name string       `json:"name,omitempty" doc:"what an operator has called the log, such as production"`
	Copy bool         `json:"copy,omitempty" doc:"true: the database is a restored copy, and has not taken over from its original"`
}

// String describes the log for people, such as "production (3f9a1c07be52d846)".
func (l LogIdentity) String() string {
	text := string(l.ID)
	if l.Name != "" {
		text = fmt.Sprintf("%s (%s)", l.Name, l.ID)
	}
	if l.Copy {
		return "a copy of " + text
	}
	return text
}

// LogName is the body of a request that names the log.
type LogName struct {
	Name string `json:"name" maxLength:"255" doc:"such as production; empty: the log has no name"`
}
