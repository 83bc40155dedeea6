package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func (s site) leapSchedule() api.Schedule {
	return read[api.Schedule](s.must(200, "GET", "/v1/schedules/leap", ""))
}

func (s site) backdateSchedules() {
	_, err := s.pool.Exec(s.t.Context(), `update leat.schedules set next_at = '2020-02-29Z'`)
	require.NoError(s.t, err)
}

func TestOverlapSkipNeedsAQueue(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.declare("log", `{"kind":"stream"}`)
	s.declare("x", `{"kind":"exchange","type":"fanout"}`)
	for channel, overlap := range map[string]string{"log": "skip", "x": "skip", "q": "never"} {
		body := fmt.Sprintf(`{"cron":"@daily","payload":1,"channel":%q,"overlap":%q}`, channel, overlap)
		require.Equal(t, "overlap", s.must(422, "PUT", "/v1/schedules/s", body).problem().Errors[0].Field)
	}
}

func TestPausingASchedule(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("q", `{}`)
	s.must(201, "PUT", "/v1/schedules/leap", `{"cron":"0 0 29 2 *","payload":1,"channel":"q"}`)
	want := s.leapSchedule()
	want.Paused = "audit"
	reader := s.user("bob", "application", may("q", "read", "configure", "consume"))
	reader.must(403, "PATCH", "/v1/schedules/leap", `{"paused":"audit"}`)
	s.must(422, "PATCH", "/v1/schedules/leap", `{"paused":"`+strings.Repeat("x", 256)+`"}`)
	s.user("eve", "application", may("q", "publish")).must(200, "PATCH", "/v1/schedules/leap", `{"paused":"audit"}`)
	s.backdateSchedules()
	require.Equal(t, want, s.leapSchedule(), "next has the times after a resume")

	overview := read[api.Overview](reader.must(200, "GET", "/v1/overview", ""))
	require.Equal(t, []string{"leap"}, overview.PausedSchedules)
	require.Empty(t, overview.Alerts)
	stranger := s.user("sam", "application", may("other", "read"))
	require.Empty(t, read[api.Overview](stranger.must(200, "GET", "/v1/overview", "")).PausedSchedules)
}

func TestScheduleSettingsInAFile(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	file := func(settings string) string {
		return "channels: {q: {}}\nschedules: {leap: {cron: 0 0 29 2 *, channel: q, payload: [1], " + settings + "}}"
	}
	apply := func(settings string) api.Plan {
		return read[api.Plan](s.must(200, "POST", "/v1/config/apply", file(settings)))
	}
	export := func(query string) string { return string(s.must(200, "GET", "/v1/config"+query, "").body) }
	s.declare("q", `{}`)
	s.user("eve", "application", may("q", "publish")).must(201, "PUT", "/v1/schedules/leap", `{"cron":"0 0 29 2 *","payload":[ 1 ],"channel":"q"}`)
	before := s.leapSchedule()
	apply("")
	require.Zero(t, apply("overlap: allow").Position, "neither a change nor a new digest")
	require.Empty(t, s.plan(file("paused: false")))

	require.Equal(t, "change schedule leap paused:>\"audit\"\n", s.apply(file("paused: audit")))
	plan := apply("")
	require.Empty(t, plan.Changes)
	require.Equal(t, []string{"still paused, until leat schedule resume or paused: false: schedule leap"}, plan.Warnings)
	s.backdateSchedules()
	apply("paused: false")
	require.Equal(t, before, s.leapSchedule())

	then := apply("overlap: skip, paused: audit").Position
	both := export("")
	require.Contains(t, both, `"overlap":"skip","paused":"audit"`)
	s.backdateSchedules()
	apply("paused: false")
	require.Equal(t, before.Next, s.leapSchedule().Next)
	require.NotRegexp(t, "overlap|paused", export(""))
	require.Equal(t, both, export(fmt.Sprint("?asOf=", then)))
	history := string(s.must(200, "GET", "/v1/config/history?kind=schedule", "").body)
	require.Contains(t, history, `{"setting":"paused","to":"audit"}`)
	require.Contains(t, history, `{"setting":"overlap","to":"skip"}`)
}
