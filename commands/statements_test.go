package commands_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/migrations/dbtest/sqlsource"
)

// PostgreSQL can prepare every named statement of this package and its subpackages.
func TestStatements(t *testing.T) {
	t.Parallel()
	statements := sqlsource.MustRead("commands")
	conn, err := dbtest.New(t).Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	for name, sql := range statements {
		_, err := conn.Conn().Prepare(t.Context(), "", sql)
		assert.NoError(t, err, name)
	}
	require.Greater(t, len(statements), 50)
}
