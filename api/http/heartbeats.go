package httpapi

import (
	"net/http"
	"strings"

	"leat/api/internal/heartbeat"
	"leat/eventstore/progress"
)

// heartbeatsPerInterval is how many heartbeats a request gets in Config.Heartbeat. They come more often than a subscriber's,
// because they show progress to a person.
const heartbeatsPerInterval = 3

// sendsHeartbeats reports whether a slow response of the route may have heartbeats. That is the rule, so that no slow route can
// be forgotten. The exceptions are frequent requests, whose waits are bounded, and for which a heartbeat would hide a stalled
// broker; subscriptions, which have their own; and sessions, whose cookies a browser takes only from real headers.
func (r route) sendsHeartbeats() bool {
	return strings.HasPrefix(r.path, "/v1/") && !r.op.highTraffic && !r.op.servesWebSocket && !strings.HasPrefix(r.path, "/v1/session")
}

// offerHeartbeats gives the response heartbeats if the client accepts them. They go below the recorder, so that the access log
// and the metrics have the real status. If the request has a body, readBody starts them.
func (s *server) offerHeartbeats(c *call) {
	if c.r.Header.Get(heartbeat.Header) != "true" || c.r.Method == http.MethodHead {
		return
	}
	info := requestInfoOf(c.r)
	info.heartbeats = heartbeat.NewWriter(info.recorder.ResponseWriter, s.Heartbeat/heartbeatsPerInterval)
	info.recorder.ResponseWriter = info.heartbeats
	c.r = c.r.WithContext(progress.With(c.ctx(), info.heartbeats.Watch))
	if c.r.ContentLength == 0 {
		info.heartbeats.Start()
	}
}

// startHeartbeats starts the heartbeats, if the request has any.
func (c *call) startHeartbeats() {
	if w := requestInfoOf(c.r).heartbeats; w != nil {
		w.Start()
	}
}
