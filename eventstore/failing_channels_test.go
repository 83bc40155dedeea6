package eventstore_test

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
)

// A healthy task costs no further statement, and neither does an outage. An error that needs no channel costs one.
func TestFailingChannelsSpareTheDatabase(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name   string
		err    error
		trials int
	}{
		{"success", nil, 0},
		{"timeout", context.DeadlineExceeded, 0},
		{"deadlock", &pgconn.PgError{Code: "40P01"}, 0},
		{"full disk", &pgconn.PgError{Code: "53100"}, 0},
		{"rebuild", &pgconn.PgError{Code: "LE001"}, 0},
		{"missing table", &pgconn.PgError{Code: "42P01"}, 1},
	} {
		var failing eventstore.FailingChannels
		trials := 0
		err := failing.Check(t.Context(), nil, test.err, func(context.Context, eventstore.Scope) error {
			trials++
			return test.err
		})
		require.Equal(t, test.err, err, test.name)
		require.Equal(t, test.trials, trials, test.name)
		require.Nil(t, failing.Others(), test.name)
	}
}
