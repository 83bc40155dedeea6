package queries_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/queries"
)

func TestStatements(t *testing.T) {
	t.Parallel()
	conn, err := dbtest.New(t).Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	for name, sql := range queries.Statements {
		_, err := conn.Conn().Prepare(t.Context(), "", sql)
		assert.NoError(t, err, name)
	}
	require.Greater(t, len(queries.Statements), 100)
}
