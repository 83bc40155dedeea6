package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestExpectedWaitOfAPointLasts(t *testing.T) {
	t.Parallel()
	s := setup(t)
	point := func() api.Point { return read[api.Point](s.must(200, "GET", pointP, "")) }
	s.declare("s", `{"kind":"stream"}`)
	require.NotContains(t, string(s.must(201, "PUT", pointP, `{}`).body), "expectedWait")
	require.NotContains(t, s.export(""), "expectedWait")
	s.publish("s", `{"payload":1}`)
	before := point()
	s.must(200, "PATCH", pointP, `{"expectedWait":"25h"}`)
	require.Equal(t, before.Generation, point().Generation, "a new generation would disconnect the readers")
	history := read[api.RevisionPage](s.must(200, "GET", "/v1/config/history", ""))
	require.Equal(t, []api.SettingChange{{Setting: "expectedWait", To: []byte(`"25h0m0s"`)}}, history.Revisions[0].Settings)

	s.must(200, "POST", pointP+"/fail", `{"offset":0}`)
	s.must(200, "POST", pointP+"/skip", `{"offset":0}`)
	s.must(200, "PUT", pointP, `{"singleActive":true}`)
	s.must(200, "PATCH", pointP, `{"maxAttempts":9,"partitions":2,"paused":"repair"}`)
	s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)
	s.requireRestored("update leat.points set failures = '{}'")
	s.apply(s.export(""))
	require.Equal(t, api.Duration(25*time.Hour), point().ExpectedWait)

	s.must(200, "PATCH", pointP, `{"expectedWait":"0s"}`)
	require.Zero(t, point().ExpectedWait)
	s.converge(`points: [{stream: s, point: p, expectedWait: 2h}]`)
	require.Equal(t, api.Duration(2*time.Hour), point().ExpectedWait)
	s.converge(`points: [{stream: s, point: p}]`)
	require.Zero(t, point().ExpectedWait)
}

func TestExpectedWaitOfAPointNeedsConfigure(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("s", `{"kind":"stream"}`)
	reader := s.user("rita", "application", may("s", "consume"))
	owner := s.user("otto", "application", may("s", "configure"))
	reader.must(403, "PUT", pointP, `{"expectedWait":"1h"}`)
	s.must(422, "PUT", pointP, `{"expectedWait":"-1h"}`)
	created := read[api.Point](s.must(201, "PUT", pointP, `{"expectedWait":"1h"}`))
	require.Equal(t, api.Duration(time.Hour), created.ExpectedWait)

	reader.must(403, "PATCH", pointP, `{"expectedWait":"0s"}`)
	owner.must(403, "PATCH", pointP, `{"expectedWait":"2h","paused":"repair"}`)
	owner.must(422, "PATCH", pointP, `{"expectedWait":"soon"}`)
	s.must(200, "PATCH", pointP, `{"paused":"card 4711 has expired"}`)
	altered := read[api.Point](owner.must(200, "PATCH", pointP, `{"expectedWait":"2h"}`))
	require.Equal(t, api.Duration(2*time.Hour), altered.ExpectedWait)
	require.Empty(t, altered.Paused, "configure does not allow reading the point")
}
