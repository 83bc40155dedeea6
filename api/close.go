package api

import (
	"slices"

	"leat/eventstore/domain"
)

// CloseCode says why the broker closed a WebSocket connection. The close frame also has a
// reason, which is the code of the problem.
type CloseCode int

// Every close code of the broker. CloseCodes lists them.
const (
	CloseGoingAway    CloseCode = 1001 // the broker stops
	CloseNotReady     CloseCode = 4000 // the broker, or its database, cannot serve now
	CloseNoPong       CloseCode = 4001 // a ping got no response
	CloseTooSlow      CloseCode = 4002 // the client has not read a frame for a minute
	ClosePointMoved   CloseCode = 4003 // the point was reset: the next connection begins at its new place
	CloseTooMany      CloseCode = 4004 // there were too many wrong passwords
	CloseTokenExpired CloseCode = 4005 // the credentials have expired: the next connection needs new ones
	CloseInUse        CloseCode = 4006 // another consumer has the queue
	CloseBadRequest   CloseCode = 4500 // a frame or a parameter is wrong
	ClosePointTaken   CloseCode = 4501 // another consumer reads with the point now
	CloseNotFound     CloseCode = 4502 // there is no such stream or queue, or it was deleted
	CloseEpochChanged CloseCode = 4503 // the stream was recreated or restored, so the client's offset is invalid
	CloseOffsetGone   CloseCode = 4504 // retention has removed the next message
	CloseOffsetAhead  CloseCode = 4505 // the offset is beyond the end of the stream
	ClosePointDeleted CloseCode = 4506 // the replication point was deleted
	CloseInternal     CloseCode = 4507 // the broker failed
	CloseNoAccess     CloseCode = 4508 // the credentials are missing, wrong, revoked or expired
	CloseForbidden    CloseCode = 4509 // the user lacks the right, or has lost it
	CloseStreamClosed CloseCode = 4510 // the stream is closed, and the client has all of it
	CloseDisconnected CloseCode = 4511 // an operator has disconnected the consumer
)

// Error codes for closing a WebSocket whose client has stopped reading frames. They have no HTTP equivalent.
const (
	NoPong  domain.Code = "no_pong"
	TooSlow domain.Code = "too_slow"
)

// Reconnect reports whether the client should reconnect with backoff, because the same request can succeed later. That
// includes codes that the broker does not send, for example after a broken connection, but not 1000 (normal closure).
func (c CloseCode) Reconnect() bool { return c != 1000 && (c < 4500 || c > 4999) }

// CloseMeaning is a human-readable description of a close code.
type CloseMeaning struct {
	Code    CloseCode
	Meaning string
}

// closeMeanings explains every close code of the broker.
var closeMeanings = []CloseMeaning{
	{CloseGoingAway, "the broker stops"},
	{CloseNotReady, "the broker or its database cannot serve now"},
	{CloseNoPong, "the client did not respond to a ping in time"},
	{CloseTooSlow, "the client did not take a frame in time"},
	{ClosePointMoved, "the replication point was reset: connect again to read from its new offset"},
	{CloseTooMany, "there were too many wrong passwords for the user, or from the address of the client"},
	{CloseTokenExpired, "the token or session has expired: connect again with a new one"},
	{CloseInUse, "the queue has another consumer, and one of the two is exclusive"},
	{CloseBadRequest, "a frame or a parameter is wrong"},
	{ClosePointTaken, "another consumer has taken over the replication point"},
	{CloseNotFound, "there is no such stream or queue, or it was deleted"},
	{CloseEpochChanged, "the stream was deleted and declared again, or the database was restored"},
	{CloseOffsetGone, "retention has removed the next message of the stream"},
	{CloseOffsetAhead, "the offset is beyond the end of the stream, or the database has lost messages that were delivered"},
	{ClosePointDeleted, "the replication point was deleted"},
	{CloseInternal, "the broker failed; its log tells why"},
	{CloseNoAccess, "the credentials are missing or wrong, or the token was revoked or has expired"},
	{CloseForbidden, "the user may not do this, or not any more"},
	{CloseStreamClosed, "the stream is closed, and the client has got all of its messages"},
	{CloseDisconnected, "an operator has disconnected the consumer"},
}

// CloseCodes returns all close codes of the broker with their meanings.
func CloseCodes() []CloseMeaning { return slices.Clone(closeMeanings) }

// CloseCodeOf returns the close code for a connection that ends with a problem of this code.
func CloseCodeOf(code domain.Code) CloseCode {
	if code.Temporary() || code == IssuerUnavailable {
		return CloseNotReady
	}
	switch code {
	case domain.ShuttingDown:
		return CloseGoingAway
	case NoPong:
		return CloseNoPong
	case TooSlow:
		return CloseTooSlow
	case domain.QueueInUse:
		return CloseInUse
	case domain.ConsumerDisconnected:
		return CloseDisconnected
	case domain.PointMoved:
		return ClosePointMoved
	case domain.PointTaken:
		return ClosePointTaken
	case domain.ChannelNotFound, domain.NotFound:
		return CloseNotFound
	case domain.EpochChanged:
		return CloseEpochChanged
	case domain.OffsetGone:
		return CloseOffsetGone
	case domain.OffsetAhead:
		return CloseOffsetAhead
	case domain.StreamIsClosed:
		return CloseStreamClosed
	case domain.PointNotFound:
		return ClosePointDeleted
	case TooManyAttempts:
		return CloseTooMany
	case TokenExpired:
		return CloseTokenExpired
	case Unauthenticated:
		return CloseNoAccess
	case Forbidden:
		return CloseForbidden
	}
	if StatusOf(code).Status >= 500 {
		return CloseInternal
	}
	return CloseBadRequest
}
