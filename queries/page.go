package queries

import "github.com/jackc/pgx/v5"

// pageBytes limits a page's stored size: payloads, headers and ID lists. Rows beyond the limit go to the next page. A
// single oversized row gets a page of its own.
const pageBytes = 8 << 20

// countedRow is a result row, along with the number of rows that its page would have if it had no byte limit.
type countedRow[T any] struct {
	row   T
	total int
}

// withTotal makes a scan function for rows that have the total as their last column.
func withTotal[T any](scan func(row pgx.CollectableRow, total *int) (T, error)) pgx.RowToFunc[countedRow[T]] {
	return func(row pgx.CollectableRow) (s countedRow[T], err error) {
		s.row, err = scan(row, &s.total)
		return s, err
	}
}

// trimPage removes the extra row that was fetched to detect a next page, and returns that page's cursor.
func trimPage[T any](rows []countedRow[T], limit int, id func(T) int64) (page []T, next string) {
	for _, r := range rows[:min(len(rows), limit)] {
		page = append(page, r.row)
	}
	if len(page) > 0 && rows[0].total > len(page) {
		next = cursor(id(page[len(page)-1])).String()
	}
	return page, next
}

func checkPage(from string, wanted int) (after cursor, limit int, err error) {
	if after, err = parseCursor(from); err != nil {
		return 0, 0, err
	}
	limit, err = checkLimit(wanted)
	return after, limit, err
}
