package eventstore_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// FromPg returns a retryable Busy error if an upgrade has replaced a SQL function since the statement was planned. It
// passes other internal errors through unchanged.
func TestFunctionsReplacedMeanwhile(t *testing.T) {
	t.Parallel()
	replaced := &pgconn.PgError{Code: "XX000", Message: "cache lookup failed for function 17120"}
	require.ErrorIs(t, eventstore.FromPg(replaced), &domain.Error{Code: domain.Busy})
	other := &pgconn.PgError{Code: "XX000", Message: "cache lookup failed for relation 17120"}
	require.Equal(t, error(other), eventstore.FromPg(other))
}

func TestFromPgTemporary(t *testing.T) {
	t.Parallel()
	for state, code := range map[string]domain.Code{
		"53100": domain.DiskFull,
		"53200": domain.DatabaseUnavailable, // out of memory
		"57P03": domain.DatabaseUnavailable,
		"40P01": domain.Busy,
		"LE001": domain.ViewsRebuilding,
		"LE080": domain.DiskLow,
	} {
		var e *domain.Error
		require.ErrorAs(t, eventstore.FromPg(&pgconn.PgError{Code: state}), &e, state)
		require.Equal(t, code, e.Code)
		require.True(t, code.Temporary())
		require.Positive(t, e.RetryAfter)
	}
	require.False(t, domain.InvalidField.Temporary())
}

func TestFromPgNamesTheExhaustedResource(t *testing.T) {
	t.Parallel()
	for says, pg := range map[string]*pgconn.PgError{
		"lock table is full":                    {Code: "53200", Message: "out of shared memory", Hint: `You might need to increase "max_locks_per_transaction".`},
		"has run out of memory (out of memory)": {Code: "53200", Message: "out of memory"},
		"limit (too many clients already)":      {Code: "53300", Message: "too many clients already"},
	} {
		require.ErrorContains(t, eventstore.FromPg(pg), says)
		require.NotContains(t, eventstore.FromPg(pg).Error(), "cannot be reached")
	}
}

func TestFromPgNamesAReadOnlyDatabase(t *testing.T) {
	t.Parallel()
	_, url := dbtest.BorrowURL(t)
	_, noWritableHost := pgconn.Connect(t.Context(), url+"&default_transaction_read_only=on&target_session_attrs=read-write")
	for _, err := range []error{&pgconn.PgError{Code: "25006"}, &pgconn.PgError{Code: "0A000", Routine: "get_relation_info"}, noWritableHost} {
		var e *domain.Error
		require.ErrorAs(t, eventstore.FromPg(err), &e)
		require.Equal(t, domain.DatabaseUnavailable, e.Code)
		require.Contains(t, e.Message, "is read-only")
		require.False(t, e.Uncertain)
	}
}
