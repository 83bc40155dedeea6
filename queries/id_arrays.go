package queries

import (
	"time"

	"leat/eventstore"
)

// A list of ids goes to PostgreSQL as a list of plain numbers. Without prepared statements,
// as behind some poolers, pgx cannot send lists of other types.

func int64s[T ~int64](list []T) []int64 {
	numbers := make([]int64, len(list))
	for i, n := range list {
		numbers[i] = int64(n)
	}
	return numbers
}

func int32s[T ~int32](list []T) []int32 {
	if list == nil {
		return nil // null selects all
	}
	numbers := make([]int32, len(list))
	for i, n := range list {
		numbers[i] = int32(n)
	}
	return numbers
}

// nullIfEmpty makes the parameter of a filter. "" becomes null.
func nullIfEmpty(text string) *string {
	if text == "" {
		return nil
	}
	return &text
}

func optionalTime(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	return &t
}

func kindNames(kinds []eventstore.Kind) []string {
	if len(kinds) == 0 {
		return nil
	}
	names := make([]string, len(kinds))
	for i, k := range kinds {
		names[i] = string(k)
	}
	return names
}
