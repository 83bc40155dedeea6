package client

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"

	"leat/api"
	"leat/eventstore/domain"
)

// session serves one connection until it ends.
func (s *subscription) session(running context.Context, sock *socket) (began bool, err error) {
	stop := context.AfterFunc(running, sock.drop)
	data, err := sock.readFirstFrame(api.FrameSubscribed)
	if !stop() && err == nil {
		err = context.Cause(running)
	}
	if err != nil {
		return false, err
	}
	frame, err := decode[api.SubscribedFrame](data)
	if err != nil {
		return false, err
	}
	s.client.recordsCauses.Store(frame.Causes)
	if err := s.begin(&frame); err != nil {
		return false, err
	}
	if s.config.OnSubscribed != nil {
		s.config.OnSubscribed(frame)
	}
	if s.config.OnAssigned != nil && frame.Leases != nil {
		s.config.OnAssigned(partitionsOf(frame.Leases))
	}
	s.notePause(frame.Paused)
	p := newCommitWriter(s, sock, &frame)
	written := make(chan struct{})
	go func() {
		defer close(written)
		p.run(running)
	}()
	err = s.listen(sock, p)
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		switch {
		case problem.Code == domain.PointMoved:
			s.notePointReset()
		case problem.Code == domain.PointTaken && s.displacedByOwnConnection(running):
			err = problem // not a finalError, so the client reconnects
		}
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
	return err == nil && !slices.ContainsFunc(point.Members, func(m api.PointMember) bool { return m.Member != s.member })
}

// notePause tells the program why it gets no messages.
func (s *subscription) notePause(reason string) {
	switch {
	case reason == s.paused:
	case s.config.OnPaused != nil:
		s.config.OnPaused(reason)
	case reason != "":
		slog.Warn("waiting: the replication point is paused", "stream", s.stream, "point", s.config.Point, "reason", reason)
	default:
		slog.Info("the replication point was resumed", "stream", s.stream, "point", s.config.Point)
	}
	s.paused = reason
}

// notePointReset records that the replication point was reset, so that the next connection starts at the point's new offset.
func (s *subscription) notePointReset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pointMoved = true
}

// messagesPrefix is the beginning of the most frequent frames.
var messagesPrefix = []byte(`{"type":"messages",`)

// listen handles frames until the connection ends.
func (s *subscription) listen(sock *socket, p *commitWriter) error {
	for {
		data, err := sock.read()
		if err != nil {
			return err
		}
		kind := api.FrameMessages
		if !bytes.HasPrefix(data, messagesPrefix) {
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
		p.noteReceived(frame.Next)
		return s.accept(frame.Messages, frame.Next)
	case api.FrameHeartbeat:
		frame, err := decode[api.HeartbeatFrame](data)
		if err != nil || frame.Next == nil {
			return err
		}
		s.notePause(frame.Paused)
		p.noteReceived(*frame.Next)
		return s.accept(nil, *frame.Next)
	case api.FrameCommitted:
		frame, err := decode[api.CommittedFrame](data)
		if err != nil {
			return err
		}
		p.onCommitted(frame.Lease, frame.Offset, nil)
	case api.FrameAssigned:
		frame, err := decode[api.AssignedFrame](data)
		if err != nil {
			return err
		}
		s.assign(frame.Leases)
		if s.config.OnAssigned != nil {
			s.config.OnAssigned(partitionsOf(frame.Leases))
		}
	case api.FrameError:
		frame, err := sock.problemFrame(data)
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
