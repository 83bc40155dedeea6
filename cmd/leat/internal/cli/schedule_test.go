package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestSkippedRunsNameTheirMessage(t *testing.T) {
	t.Parallel()
	since := time.Date(2026, 5, 15, 12, 0, 0, 0, time.Local)
	require.Regexp(t, `^runs skipped since 2026-05-1.*: message 7 was unfinished$`,
		scheduleStateText(&api.Schedule{MessageID: 9, SkippedSince: &since, SkippedFor: 7}))
	require.Regexp(t, `: a circuit holds message 7$`, scheduleStateText(&api.Schedule{SkippedSince: &since, SkippedFor: 7, HeldMessageID: 7}))
	require.Equal(t, "q schedule=job message_id=7 (overlap)",
		eventSummary(api.Event{Kind: "schedule.skipped", Channel: "q", Data: []byte(`{"schedule":"job","reason":"overlap","message_id":"7"}`)}))
}
