package domain

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Code names a kind of error, for programs. Codes are never renamed.
type Code string

// All error codes. The last three apply to individual receipts within a response.
const (
	InvalidRequest      Code = "invalid_request"      // the request cannot be read
	UnknownField        Code = "unknown_field"        // the request has a field that does not exist
	InvalidField        Code = "invalid_field"        // a value is not allowed
	BatchEmpty          Code = "batch_empty"          // the request has no items
	BatchTooLarge       Code = "batch_too_large"      // the request has too many items, or too many bytes
	PayloadTooLarge     Code = "payload_too_large"    // a message's payload exceeds the limit
	HeadersTooLarge     Code = "headers_too_large"    // a message's headers exceed the limit
	KeyTooLong          Code = "key_too_long"         // a routing key has more than 255 bytes
	ReceiptMalformed    Code = "receipt_malformed"    // the text is not a receipt
	ChannelNotFound     Code = "channel_not_found"    //
	ChannelConflict     Code = "channel_conflict"     // the channel exists with other settings
	ChannelNotEmpty     Code = "channel_not_empty"    // the channel holds messages
	ChannelInUse        Code = "channel_in_use"       // the channel takes the dead letters of a queue, or has a consumer or recent messages
	QueueInUse          Code = "queue_in_use"         // an exclusive consumer has the queue, or wants it although there are others
	LinkNotFound        Code = "link_not_found"       //
	LinkConflict        Code = "link_conflict"        // the link exists with other settings
	LinkCycle           Code = "link_cycle"           // the link would lead back to its source
	OrderLost           Code = "order_lost"           // the link would lead messages without order to a FIFO queue
	MessageNotFound     Code = "message_not_found"    //
	DeadLetterKept      Code = "dead_letter_kept"     // the message was forwarded by a queue that has kept its dead letter
	WouldOvertake       Code = "would_overtake"       // the recovered message would pass earlier dead letters that its circuit may still deliver
	WouldExpire         Code = "would_expire"         // closing the circuit would let the newest message of its key expire, and deliver an older one
	MessageNotDead      Code = "message_not_dead"     // the message is not a dead letter, or is no longer one
	MessageNotWaiting   Code = "message_not_waiting"  // the message is in flight, dead, or gone from its queue
	Unroutable          Code = "unroutable"           // no link takes the message
	DedupConflict       Code = "dedup_conflict"       // the dedupId was used for other content
	ProducerRefused     Code = "producer_refused"     // the channel names its producers, and this is none of them
	QueueFull           Code = "queue_full"           // a queue that would get the messages has reached its limit
	RateExceeded        Code = "rate_exceeded"        // the producer publishes faster than the channel allows
	EpochChanged        Code = "epoch_changed"        // the stream was declared again, or the database was restored: offsets mean other messages
	WrongLog            Code = "wrong_log"            // the receipts, offsets or cursor of the request belong to another database
	OffsetGone          Code = "offset_gone"          // the stream's retention has removed the offset
	OffsetAhead         Code = "offset_ahead"         // the offset is beyond the end of the stream
	StreamIsClosed      Code = "stream_closed"        // the stream takes no more messages, and its readers have reached its end
	SequenceConflict    Code = "sequence_conflict"    // the number of a producer's request is not the next one
	VersionConflict     Code = "version_conflict"     // a routing key is not at the expected version
	EventsGone          Code = "events_gone"          // retention has dropped the events: the log begins later
	ArchiveDamaged      Code = "archive_damaged"      // a file of the archive is missing or damaged
	PositionAhead       Code = "position_ahead"       // the log has not reached the position
	PointNotFound       Code = "point_not_found"      //
	PointConflict       Code = "point_conflict"       // the point exists with other settings
	PointTaken          Code = "point_taken"          // another consumer reads with the point now
	PointMoved          Code = "point_moved"          // the point was reset: read again from its new position
	ConfigRefused       Code = "config_refused"       // some changes are impossible, so none was made
	RepublishNotFound   Code = "republish_not_found"  //
	RepublishTaken      Code = "republish_taken"      // another caller resumed the republish, and runs it
	CommitBehind        Code = "commit_behind"        // the point is already further: only a reset moves it back
	ProjectionNotFound  Code = "projection_not_found" //
	RelayNotFound       Code = "relay_not_found"      //
	RelayConflict       Code = "relay_conflict"       // the relay exists with other settings
	MirrorNotFound      Code = "mirror_not_found"     //
	ScheduleNotFound    Code = "schedule_not_found"   //
	UserNotFound        Code = "user_not_found"       //
	UserConflict        Code = "user_conflict"        // there is a user with this name already
	TokenNotFound       Code = "token_not_found"      //
	NoAdmin             Code = "no_admin"             // no administrator could log in after the change
	ViewsRebuilding     Code = "views_rebuilding"     // retry soon
	DatabaseUnavailable Code = "database_unavailable" // retry soon
	DiskFull            Code = "disk_full"            // the database has no disk space: retry when it has space again
	DiskLow             Code = "disk_low"             // the disk of the database is almost full: only publishes are refused
	Busy                Code = "busy"                 // a long transaction holds a lock that is needed
	Overloaded          Code = "overloaded"           // too many requests wait to be stored: retry soon
	ShuttingDown        Code = "shutting_down"        // retry at another broker
	MethodNotAllowed    Code = "method_not_allowed"   //
	NotFound            Code = "not_found"            // there is no such resource
	Internal            Code = "internal"             // an error in the broker

	ConsumerDisconnected Code = "consumer_disconnected" // an operator has ended the consumer

	LeaseLost      Code = "lease_lost"      // the lease ended before the settlement
	AlreadySettled Code = "already_settled" // the message was settled in another way
	ReceiptUnknown Code = "receipt_unknown" // the queue never gave out this receipt
)

var codes = []Code{
	InvalidRequest, UnknownField, InvalidField, BatchEmpty, BatchTooLarge,
	PayloadTooLarge, HeadersTooLarge, KeyTooLong, ReceiptMalformed,
	ChannelNotFound, ChannelConflict, ChannelNotEmpty, ChannelInUse, QueueInUse, ConsumerDisconnected,
	LinkNotFound, LinkConflict, LinkCycle, OrderLost, MessageNotFound, MessageNotDead, DeadLetterKept, WouldOvertake, WouldExpire, MessageNotWaiting, Unroutable,
	DedupConflict, ProducerRefused, QueueFull, RateExceeded, EpochChanged, WrongLog, OffsetGone, OffsetAhead, StreamIsClosed, SequenceConflict, EventsGone, ArchiveDamaged, PositionAhead, PointNotFound, PointConflict, PointTaken, PointMoved, CommitBehind,
	ProjectionNotFound, RelayNotFound, RelayConflict, MirrorNotFound, ScheduleNotFound,
	RepublishNotFound, RepublishTaken, VersionConflict,
	UserNotFound, UserConflict, TokenNotFound, NoAdmin, ConfigRefused,
	ViewsRebuilding, DatabaseUnavailable, DiskFull, DiskLow, Busy, Overloaded, ShuttingDown,
	MethodNotAllowed, NotFound, Internal,
	LeaseLost, AlreadySettled, ReceiptUnknown,
}

// Codes lists all codes.
func Codes() []Code { return slices.Clone(codes) }

// Temporary reports whether the same call may succeed later, when the state of the database
// has changed.
func (c Code) Temporary() bool {
	return slices.Contains([]Code{ViewsRebuilding, DatabaseUnavailable, DiskFull, DiskLow, Busy, Overloaded}, c)
}

// Subcodes tell apart some errors that share a code. Like codes, they are never renamed.
const (
	SubcodeWrongKind    = "wrong_kind"    // the channel exists, but its kind or mode does not fit the call or the setting
	SubcodeNotVersioned = "not_versioned" // the call needs a stream with the policy versioned
	SubcodeGap          = "gap"           // the events were in a gap of the log, and not dropped by retention
	SubcodeNoConsumer   = "no_consumer"   // the queue has no consumer of this name
	SubcodeNoRoute      = "no_route"      // the HTTP API has no such route
	SubcodeParked       = "parked"        // the failure report has parked the message, and the point now holds its key
)

// Error is the error of every command and query that refuses a call. Find it with
// errors.As.
type Error struct {
	Code       Code          // machine-readable
	Message    string        // a human-readable sentence; if it starts in lower case, it follows the name in Field
	Field      string        // of the bad item, such as "routingKey"; "" if there is none
	Index      int           // index of the invalid item in the request; -1 if none
	Line       int           // line of the invalid item in a file, from 1; 0 if none
	Errors     []Error       // all bad items, if there are several
	RetryAfter time.Duration // greater than 0: the same call may succeed later
	Uncertain  bool          // it is not known whether the call was carried out
	// Resume is where the caller can continue to read a stream, or to commit. Its offset is
	// the next to read. Set for EpochChanged, OffsetGone, OffsetAhead and CommitBehind.
	Resume *StreamPosition
	First  Position // for EventsGone: the first position that is still in the log; for archive.Search: the first after the damaged file
	Cause  error    // the underlying error, for logs; not for clients

	Current *KeyVersion // for VersionConflict
	Subcode string      // one of the Subcode constants; "" for most errors
}

// Error formats the code, the bad item and the message.
func (e *Error) Error() string {
	switch {
	case e.Line > 0:
		return fmt.Sprintf("%s: line %d: %s", e.Code, e.Line, strings.TrimSpace(e.Field+" "+e.Message))
	case e.Index >= 0 && e.Field != "":
		return fmt.Sprintf("%s: item %d: %s: %s", e.Code, e.Index, e.Field, e.Message)
	case e.Index >= 0:
		return fmt.Sprintf("%s: item %d: %s", e.Code, e.Index, e.Message)
	case e.Field != "":
		return fmt.Sprintf("%s: %s: %s", e.Code, e.Field, e.Message)
	default:
		return fmt.Sprintf("%s: %s", e.Code, e.Message)
	}
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Cause }

// Is reports whether target is an *Error with the same code. So errors.Is(err, &Error{Code:
// Busy}) asks for a code.
func (e *Error) Is(target error) bool {
	other, ok := target.(*Error)
	return ok && other.Code == e.Code
}

// NewError makes an error that belongs to no single item.
func NewError(code Code, format string, args ...any) *Error {
	return &Error{Code: code, Message: fmt.Sprintf(format, args...), Index: -1}
}

// RetryFull is the RetryAfter of a queue that is full.
const RetryFull = time.Second

// FromDriver converts errors of the database driver to an *Error. Package eventstore sets it to FromPg when it is
// linked, so that api.ProblemOf recognizes such errors without importing the driver.
var FromDriver = func(err error) error { return err }
