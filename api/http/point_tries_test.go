package httpapi_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// setupStopped makes the point "p" of the stream "s", which has stopped at the first of its messages.
func setupStopped(t *testing.T, point, keys string) site {
	t.Helper()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, point)
	s.must(200, "PATCH", pointP, `{"maxAttempts":1}`)
	s.publish("s", keyed(keys))
	s.must(200, "POST", pointP+"/fail", `{"offset":0,"reason":"the old error"}`)
	return s
}

func (s site) pauseReason() string { return read[api.Point](s.must(200, "GET", pointP, "")).Paused }

func readHeartbeat(t *testing.T, conn *websocket.Conn) (frame api.HeartbeatFrame) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	_, data, err := conn.Read(ctx)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(data, &frame))
	require.Equal(t, api.FrameHeartbeat, frame.Type, "%s", data)
	return frame
}

// readTry returns the one message of a try.
func readTry(t *testing.T, conn *websocket.Conn) api.StreamMessage {
	t.Helper()
	heartbeat := readHeartbeat(t, conn)
	require.True(t, heartbeat.Trying)
	require.Empty(t, heartbeat.Paused)
	messages := readFrame[api.MessagesFrame](t, conn).Messages
	require.Len(t, messages, 1)
	return messages[0]
}

func TestTryResumesAStoppedPoint(t *testing.T) {
	t.Parallel()
	s := setupStopped(t, `{"partitions":2}`, "a b a b")
	conn, subscribed := s.joinPoint(t, "member=fixed&handover=true&window=10")
	require.True(t, subscribed.Tries)
	sendFrames(t, conn, `{"type":"acceptTry"}`)
	m := readTry(t, conn)
	require.Zero(t, m.Offset)
	require.Contains(t, s.pauseReason(), "the old error", "the alert goes on during the try")
	require.Empty(t, s.sql("select json_agg(v) from leat_core.verify_streams() v"), "a rebuild of the views keeps the stop too")

	sendFrames(t, conn, fmt.Sprintf(`{"type":"ack","offset":0,"lease":%q}`, m.Lease))
	requireOffsets(t, conn, 1, 2, 3)
	require.Empty(t, s.pauseReason())
	require.Regexp(t, `"resumed": ?true`, string(s.must(200, "GET", "/v1/events?kind=point.altered", "").body))
	s.requireRestored("update leat.points set failures = '{}'")
}

func TestFailedTryLeavesThePointStopped(t *testing.T) {
	t.Parallel()
	s := setupStopped(t, `{}`, "a a")
	conn, _ := s.joinPoint(t, "member=unfixed")
	sendFrames(t, conn, `{"type":"acceptTry"}`)
	readTry(t, conn)
	problem := s.must(409, "POST", pointP+"/fail", `{"offset":0,"reason":"the new error","reportId":7}`).problem()
	require.Equal(t, domain.PointMoved, problem.Code)
	require.Nil(t, problem.Resume, "with that, clients would take the message for parked")
	require.Equal(t, domain.PointMoved, readFrame[api.ErrorFrame](t, conn).Problem.Code)
	require.Equal(t, "offset 0 failed: the new error", s.pauseReason())
	s.requireRestored("update leat.points set failures = '{}'")

	// After its reconnect, the reader's next frame is the operator's resume.
	conn, _ = s.joinPoint(t, "member=unfixed")
	sendFrames(t, conn, `{"type":"acceptTry","had":[0]}`, `{"type":"commit","offset":9}`)
	require.Equal(t, domain.OffsetAhead, readFrame[api.ErrorFrame](t, conn).Problem.Code)
	s.must(200, "PATCH", pointP, `{"paused":""}`)
	require.False(t, readHeartbeat(t, conn).Trying)
	requireOffsets(t, conn, 0, 1)
}

func TestTryDoesNotEndAnOperatorsPause(t *testing.T) {
	t.Parallel()
	s := setupStopped(t, `{}`, "a a")
	conn, _ := s.joinPoint(t, "member=fixed")
	sendFrames(t, conn, `{"type":"acceptTry"}`)
	readTry(t, conn)
	s.must(200, "PATCH", pointP, `{"paused":"under repair"}`)
	require.Equal(t, "under repair", readHeartbeat(t, conn).Paused)
	sendFrames(t, conn, `{"type":"commit","offset":0}`)
	require.Equal(t, api.FrameCommitted, readFrame[api.CommittedFrame](t, conn).Type)
	require.Equal(t, "under repair", s.pauseReason())
}

// The reader commits over HTTP, and its connection ends before the ack.
func TestReconnectFinishesASuccessfulTry(t *testing.T) {
	t.Parallel()
	s := setupStopped(t, `{}`, "a a")
	conn, _ := s.joinPoint(t, "member=fixed")
	sendFrames(t, conn, `{"type":"acceptTry"}`)
	readTry(t, conn)
	s.must(200, "POST", pointP+"/commit", `{"offset":0}`)
	conn, _ = s.joinPoint(t, "member=fixed")
	sendFrames(t, conn, `{"type":"acceptTry","had":[0]}`)
	require.Eventually(t, func() bool { return s.pauseReason() == "" }, time.Minute, 10*time.Millisecond)
}

// The member has a message of its first partition when it gets the stopped one. It must not handle that during the try.
func TestTryBeginsWithAnEmptyBuffer(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{"partitions":2}`)
	s.must(200, "PATCH", pointP, `{"maxAttempts":1}`)
	old, _ := s.joinPoint(t, "member=old")
	conn, _ := s.joinPoint(t, "member=new")
	require.Len(t, readFrame[api.AssignedFrame](t, conn).Leases, 1)
	sendFrames(t, conn, `{"type":"acceptTry"}`)
	s.publish("s", keyed("a b"))
	own := readFrame[api.MessagesFrame](t, conn).Messages[0]
	poison := 1 - own.Offset
	require.Eventually(t, func() bool { return s.partitionOffsets()[1-own.Lease.Partition] == poison }, time.Minute, 10*time.Millisecond)
	s.must(200, "POST", pointP+"/fail", fmt.Sprintf(`{"offset":%d}`, poison))
	require.NotEmpty(t, readHeartbeat(t, conn).Paused)
	require.NoError(t, old.CloseNow())
	require.Len(t, readFrame[api.AssignedFrame](t, conn).Leases, 2)
	require.Equal(t, domain.PointMoved, readFrame[api.ErrorFrame](t, conn).Problem.Code)

	conn, _ = s.joinPoint(t, "member=new")
	sendFrames(t, conn, fmt.Sprintf(`{"type":"acceptTry","had":[%d]}`, own.Lease.Partition))
	require.Equal(t, poison, readTry(t, conn).Offset)
}
