package projections_test

import (
	"strings"
	"testing"

	"leat/migrations/dbtest"
	"leat/migrations/dbtest/sqlsource"
)

// The statements are read from the source. An export_test.go would have every package above this one compiled again.
func TestStatements(t *testing.T) {
	t.Parallel()
	var statements []string
	for name, sql := range sqlsource.MustRead("projections") {
		if strings.HasPrefix(name, "projections.") { // package async tests its own
			statements = append(statements, sql)
		}
	}
	dbtest.PrepareAll(t, statements...)
}
