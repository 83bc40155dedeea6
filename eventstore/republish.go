package eventstore

import (
	"time"

	"leat/eventstore/domain"
)

// Republish describes the republishing of a range of past messages, and its progress.
type Republish struct {
	ID         domain.Position // position of the republish.started event, by which the republish is resumed; 0 for a dry run
	Source     string          // name of the channel that held the messages
	Target     string
	From, To   domain.Position // log range to republish; To is capped at the log's readable end at the start
	Rate       int             // messages per second; 0: no limit
	Messages   int64           // published messages; in a dry run, messages that would be published
	Bytes      int64           // total payload bytes of the republished messages
	Copies     int64           // copies in all target channels; links may lead to several
	Dead       int64           // copies that went to the dead letters, because the circuit of their key is not closed
	Unroutable int64           // messages that were skipped, because no link takes them
	Gone       int64           // messages that were skipped, because their payload has left the log
	Done       float64         // share of the range that is done, from 0 to 1
	Finished   bool
	StartedAt  time.Time
	ChangedAt  time.Time // time of the last page or resume
	AckedBy    string    // name or pattern of the consumers whose acks select the messages; "" if none
	Again      bool      // the copies are marked, so that inboxes process them again
	SkipLinks  bool      // the copies stay in the target, and follow none of its links

	GoneUntil    time.Time // the log lacks a part of the range before this time, whose messages no count includes; zero if not
	SkipRecalled bool      // messages that were recalled before are left out
	Waiting      int64     // messages that a recall left out, because they wait in the target
	Superseded   int64     // messages that a recall left out, because it also selects a later run of them
	Recalled     int64     // other messages that were recalled before; with SkipRecalled they were left out

	Newer         string // what the operator has chosen for NewerMessages: include, skip or ""
	NewerMessages int64  // in a FIFO queue, the messages that follow a selected one of their key; with include they are among Messages

	Stalled bool // set only by queries: it has not finished, and has made no progress for some seconds
}

// RepublishColumns is the SQL select list for a row of leat.republishes, aliased as r. Scan it into Republish.Columns.
// It lacks the fields from AckedBy on, because the value of an exported constant must not change.
const RepublishColumns = `r.id,
       (select c.name from leat.channels c where c.id = r.source_id),
       (select c.name from leat.channels c where c.id = r.target_id),
       r.from_position,
       r.to_position,
       r.rate,
       r.messages,
       r.bytes,
       r.copies,
       r.dead,
       r.unroutable,
       r.gone,
       case
           when r.finished then 1
           else (r.next - r.first)::double precision / greatest(r.last - r.first + 1, 1)
       end,
       r.finished,
       r.started_at,
       r.changed_at`

// Columns returns the scan destinations for a row selected with RepublishColumns.
func (r *Republish) Columns() []any {
	return []any{
		&r.ID, &r.Source, &r.Target, &r.From, &r.To, &r.Rate, &r.Messages, &r.Bytes, &r.Copies, &r.Dead, &r.Unroutable, &r.Gone,
		&r.Done, &r.Finished, &r.StartedAt, &r.ChangedAt,
	}
}
