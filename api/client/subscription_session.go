package client

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"leat/api"
	"leat/eventstore/domain"
)

// runSession serves one connection until it ends.
func (s *subscription) runSession(running context.Context, sock *socket) (began bool, err error) {
	stop := context.AfterFunc(running, sock.closeNow)
	data, err := sock.readFirstFrame(api.FrameSubscribed)
	if !stop() && err == nil {
		err = context.Cause(running)
	}
	if err != nil {
		return false, err
	}
	frame, err := decodeFrame[api.SubscribedFrame](data)
	if err != nil {
		return false, err
	}
	if err := s.beginSession(&frame); err != nil {
		return false, err
	}
	if s.config.OnSubscribed != nil {
		s.config.OnSubscribed(frame)
	}
	if frame.Leases != nil {
		s.reportAssignment(frame.Leases)
	}
	s.setPauseReason(frame.Paused, false)
	p := newCommitWriter(s, sock, &frame)
	written := make(chan struct{})
	go func() {
		defer close(written)
		p.run(running)
	}()
	err = s.readLoop(sock, p)
	s.endSession(err)
	if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Code == domain.PointTaken && s.displacedByOwnConnection(running) {
		err = problem // not a permanentError, so the client reconnects
	}
	close(p.disconnected)
	<-written
	return true, err
}

// displacedByOwnConnection reports whether the point was taken by an earlier connection of this subscription. Such a
// connection was cut, and may still reach the broker after its successor.
func (s *subscription) displacedByOwnConnection(ctx context.Context) bool {
	if s.config.Member != "" {
		return false // cannot tell: another consumer may be configured with the same member name
	}
	point, err := s.client.Point(ctx, s.stream, s.config.Point)
	return err == nil && !slices.ContainsFunc(point.Members, func(m api.PointMember) bool { return m.Member != s.memberName })
}

// setPauseReason pauses or resumes the handlers, and tells the program why.
func (s *subscription) setPauseReason(reason string, isTry bool) {
	s.setPaused(reason != "")
	switch {
	case reason == s.pauseReason:
	case s.config.OnPaused != nil:
		s.config.OnPaused(reason)
	case reason != "":
		s.log.Warn("waiting: the replication point is paused", "reason", reason)
	case !isTry:
		s.log.Info("the replication point was resumed")
	}
	s.pauseReason = reason
}

// reportAssignment tells the program which partitions it has, or logs whether it has any.
func (s *subscription) reportAssignment(leases []domain.Lease) {
	role := "this reader is now active"
	if len(leases) == 0 {
		role = "waiting as a standby: another reader has the replication point"
	}
	if s.config.OnAssigned != nil {
		s.config.OnAssigned(partitionsOf(leases))
	} else if role != s.role {
		s.log.Info(role)
	}
	s.role = role
}

// messagesFramePrefix is the beginning of the most frequent frames.
var messagesFramePrefix = []byte(`{"type":"messages",`)

// readLoop handles frames until the connection ends.
func (s *subscription) readLoop(sock *socket, p *commitWriter) error {
	for {
		data, err := sock.read()
		if err != nil {
			return err
		}
		kind := api.FrameMessages
		if !bytes.HasPrefix(data, messagesFramePrefix) {
			if kind, err = frameType(data); err != nil {
				return err
			}
		}
		if err := s.handleFrame(sock, p, kind, data); err != nil {
			return err
		}
	}
}

func (s *subscription) handleFrame(sock *socket, p *commitWriter, kind string, data []byte) error {
	switch kind {
	case api.FrameMessages:
		frame, err := decodeMessages(data)
		if err != nil {
			return err
		}
		p.setNextReceiveOffset(frame.Next)
		return s.enqueueMessages(frame.Messages, frame.Next)
	case api.FrameHeartbeat:
		frame, err := decodeFrame[api.HeartbeatFrame](data)
		if err != nil || frame.Next == nil {
			return err
		}
		if frame.Trying {
			s.log.Warn("trying the message at which the replication point has stopped")
		}
		s.setPauseReason(frame.Paused, frame.Trying)
		if frame.WindowFull || frame.Trying {
			p.ackAtOnce()
		}
		p.setNextReceiveOffset(*frame.Next)
		return s.enqueueMessages(nil, *frame.Next)
	case api.FrameErased:
		frame, err := decodeFrame[api.ErasedFrame](data)
		if err != nil {
			return err
		}
		s.replaceErased(frame.Messages)
	case api.FrameCommitted:
		frame, err := decodeFrame[api.CommittedFrame](data)
		if err != nil {
			return err
		}
		p.onCommitted(frame.Lease, frame.Offset, nil)
	case api.FrameAssigned:
		frame, err := decodeFrame[api.AssignedFrame](data)
		if err != nil {
			return err
		}
		s.setAssignedLeases(frame.Leases)
		s.reportAssignment(frame.Leases)
	case api.FrameError:
		frame, err := sock.decodeErrorFrame(data)
		if err != nil {
			return err
		}
		if frame.Close == 0 && frame.Offset != nil {
			return p.onRefused(frame.Lease, *frame.Offset, frame.Problem)
		}
	default: // ignore unknown frames from newer servers
	}
	return nil
}
