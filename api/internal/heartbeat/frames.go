// Package heartbeat keeps a long request from falling silent, which a proxy would take for a dead broker.
//
// HTTP has no dependable way to send anything before the status, because proxies mishandle interim responses. So the
// broker responds with 200, and sends the real response inside that one, as frames with heartbeats among them. The broker
// does this with a [Writer], and the Go client undoes it with [Unwrap], so neither handlers nor callers see frames. The
// console has its own reader. docs/reference/http.md specifies the format, under "Long requests".
package heartbeat

import "net/http"

const (
	// Header is the request header with which a client accepts frames. Its value is "true".
	Header = "Accept-Heartbeats"
	// ContentType marks a response that consists of frames.
	ContentType = "application/vnd.leat.frames"
)

// The types of frames. A complete response has one response frame, any number of data frames, and an end frame, in this order.
const (
	heartbeatFrame = "heartbeat"
	responseFrame  = "response"
	dataFrame      = "data"
	endFrame       = "end"
)

// frame is a line of JSON.
type frame struct {
	Type string `json:"type"`

	Step  string `json:"step,omitempty"`
	Done  int64  `json:"done,omitempty"`
	Total int64  `json:"total,omitempty"`

	Status  int         `json:"status,omitempty"`
	Headers http.Header `json:"headers,omitempty"`

	Bytes int `json:"bytes,omitempty"` // how many bytes of the real body follow the line
}
