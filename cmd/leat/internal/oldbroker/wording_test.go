package oldbroker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// A detail may quote a user's text, which must not override the subcode or count for another code.
func TestWordingIsOnlyAFallback(t *testing.T) {
	t.Parallel()
	require.Equal(t, "later", Subcode(&api.Problem{Code: domain.NotFound, Subcode: "later", Detail: `No consumer "bob" is connected.`}))
	require.Empty(t, Subcode(&api.Problem{Code: domain.PointNotFound, Detail: `There is no point "No consumer here".`}))
}

func TestWithoutParserMessage(t *testing.T) {
	t.Parallel()
	require.Equal(t, "This is not JSON, from byte 7.", WithoutParserMessage("This is not JSON: invalid character 'x' after object key, at byte 7."))
	const today = `This is not JSON: unexpected "x" in column 7.`
	require.Equal(t, today, WithoutParserMessage(today))
}
