package client

import (
	"context"
	"time"

	"leat/api"
)

// modeFIFO is the mode of queues that keep the order of each routing key.
const modeFIFO = "fifo"

// runSession serves one connection until it ends.
func (k *consumer) runSession(running context.Context, sock *socket) (began bool, err error) {
	stop := context.AfterFunc(running, sock.closeNow)
	data, err := sock.readFirstFrame(api.FrameConsuming)
	if !stop() && err == nil {
		err = context.Cause(running)
	}
	if err != nil {
		return false, err
	}
	frame, err := decodeFrame[api.ConsumingFrame](data)
	if err != nil {
		return false, err
	}
	session := k.beginSession(sock, &frame)
	defer func() { k.endSession(sock.serverError != nil, time.Duration(frame.Lease)) }()
	if k.config.OnConsuming != nil {
		k.config.OnConsuming(frame)
	}
	c := newSettlementWriter(k, sock, session, time.Duration(frame.Lease))
	written := make(chan struct{})
	go func() {
		defer close(written)
		c.run(running)
	}()
	err = k.readLoop(sock, c)
	close(c.disconnected)
	<-written
	c.requeueUnconfirmedAcks()
	return true, err
}

// readLoop handles frames until the connection ends.
func (k *consumer) readLoop(sock *socket, c *settlementWriter) error {
	for {
		data, err := sock.read()
		if err != nil {
			return err
		}
		kind, err := frameType(data)
		if err != nil {
			return err
		}
		switch kind {
		case api.FrameDeliveries:
			frame, err := decodeFrame[api.DeliveriesFrame](data)
			if err != nil {
				return err
			}
			k.enqueueDeliveries(frame.Deliveries, c.session, c.leaseDuration)
		case api.FrameSettled:
			frame, err := decodeFrame[api.SettledFrame](data)
			if err != nil {
				return err
			}
			c.onSettled(frame)
		case api.FrameRevoked:
			frame, err := decodeFrame[api.RevokedFrame](data)
			if err != nil {
				return err
			}
			k.mu.Lock()
			k.handleLostLeases(frame.Receipts)
			k.mu.Unlock()
		case api.FrameHeartbeat:
			frame, err := decodeFrame[api.HeartbeatFrame](data)
			if err != nil {
				return err
			}
			if frame.Paused != "" {
				k.releaseForPause()
			}
		case api.FrameError:
			frame, err := sock.decodeErrorFrame(data)
			if err != nil {
				return err
			}
			if frame.Close == 0 && frame.ID != nil {
				c.onRefused(*frame.ID, frame.Problem)
			}
		default: // ignore unknown frames from newer servers
		}
	}
}
