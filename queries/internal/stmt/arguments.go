package stmt

import (
	"time"

	"leat/eventstore/domain"
)

// A list of ids goes to PostgreSQL as a list of plain numbers. Without prepared statements,
// as behind some poolers, pgx cannot send lists of other types.

// Int64s makes the parameter for a list of message IDs or positions.
func Int64s[T ~int64](list []T) []int64 {
	numbers := make([]int64, len(list))
	for i, n := range list {
		numbers[i] = int64(n)
	}
	return numbers
}

// Int32s makes the parameter for a list of channel IDs.
func Int32s[T ~int32](list []T) []int32 {
	if list == nil {
		return nil // null selects all
	}
	numbers := make([]int32, len(list))
	for i, n := range list {
		numbers[i] = int32(n)
	}
	return numbers
}

// NullIfEmpty makes the parameter of a filter. "" becomes null.
func NullIfEmpty(text string) *string {
	if text == "" {
		return nil
	}
	return &text
}

// OptionalTime makes the parameter of a filter. The zero time becomes null.
func OptionalTime(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	return &t
}

// KindNames makes the parameter of a filter. An empty list becomes null.
func KindNames(kinds []domain.Kind) []string {
	if len(kinds) == 0 {
		return nil
	}
	names := make([]string, len(kinds))
	for i, k := range kinds {
		names[i] = string(k)
	}
	return names
}
