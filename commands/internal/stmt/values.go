package stmt

import (
	"time"

	"github.com/jackc/pgx/v5/pgtype"
)

// Text makes a parameter that is not null.
func Text(s string) pgtype.Text { return pgtype.Text{String: s, Valid: true} }

// Interval makes a parameter from a duration.
func Interval(d time.Duration) pgtype.Interval {
	return pgtype.Interval{Microseconds: d.Microseconds(), Valid: true}
}

// Time makes a parameter from a time. The zero time becomes null.
func Time(t time.Time) pgtype.Timestamptz { return pgtype.Timestamptz{Time: t, Valid: !t.IsZero()} }
