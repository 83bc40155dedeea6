package archive

import (
	"cmp"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
)

// End returns the last position up to which the archive has whole transactions, and the time of the log there. The last
// seal may have fallen between the events of a transaction, such as an ack and the publish that belongs to it.
func (s *Snapshot) End() (eventstore.Position, time.Time, error) {
	if len(s.files) == 0 {
		return s.Last, time.Time{}, nil
	}
	f := s.files[len(s.files)-1]
	x, err := s.index(f)
	if err != nil {
		return 0, time.Time{}, err
	}
	at := time.UnixMicro(cmp.Or(f.summary.Load(), x.summary()).Latest)
	if f.Seal == f.To+1 { // log.sealed directly follows the file, so no transaction continues past its end
		return s.Last, at, nil
	}
	// Step back one second to get before any transaction that the manifest does not list. It omits only those whose
	// events share one timestamp, and those are short.
	at = at.Add(-time.Second)
	end, err := s.FirstSince(at, s.First, s.Last)
	if err != nil || f.Transactions == "" {
		return end - 1, at, err
	}
	var spans pgtype.Multirange[pgtype.Range[eventstore.Position]]
	if err := pgtype.NewMap().Scan(pgtype.Int8multirangeOID, pgtype.TextFormatCode, []byte(f.Transactions), &spans); err != nil {
		return 0, at, s.failed(err)
	}
	for _, span := range spans {
		if span.Lower < end && s.Last < span.Upper {
			end = span.Lower
		}
	}
	return end - 1, at, nil
}
