package httpapi_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
)

// Outside a consumer group the kernel's buffer has its full size, so a client may pause for as long as its backlog fits.
// Other systems have smaller buffers than Linux.
func TestPausedReaderKeepsASmallBacklog_Long(t *testing.T) {
	t.Parallel()
	s := setupFake(t, httpapi.Config{Stuck: time.Second})
	for range 400 {
		s.stream.Publish(`"` + strings.Repeat("x", 50_000) + `"`)
	}
	paused := s.open("/v1/streams/s/subscribe?from=380", "")
	s.open("/v1/streams/s/subscribe?from=earliest", "")
	require.Eventually(t, func() bool { return s.stream.Subscribers() < 2 }, timeout, 10*time.Millisecond, "the reader of 20 MB is cut off")
	for offset := 380; offset < 400; offset++ {
		require.EqualValues(t, offset, paused.message().Offset)
	}
}
