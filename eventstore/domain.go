package eventstore

import "leat/eventstore/domain"

// The types that clients share with the broker.
//
//nolint:revive // documented at their definitions
type (
	Receipt          = domain.Receipt
	Connection       = domain.Connection
	Code             = domain.Code
	Error            = domain.Error
	Digest           = domain.Digest
	Block            = domain.Block
	Seal             = domain.Seal
	FaultKind        = domain.FaultKind
	ChainFault       = domain.ChainFault
	ChainPoint       = domain.ChainPoint
	ChainPage        = domain.ChainPage
	LogID            = domain.LogID
	LogPin           = domain.LogPin
	LogPartition     = domain.LogPartition
	LogState         = domain.LogState
	Position         = domain.Position
	MessageID        = domain.MessageID
	ChannelID        = domain.ChannelID
	LinkID           = domain.LinkID
	Kind             = domain.Kind
	Offset           = domain.Offset
	StreamPosition   = domain.StreamPosition
	Lease            = domain.Lease
	StreamMessage    = domain.StreamMessage
	KeyVersion       = domain.KeyVersion
	StartKind        = domain.StartKind
	Start            = domain.Start
	SubscribeRequest = domain.SubscribeRequest
	Subscribed       = domain.Subscribed
	StreamBatch      = domain.StreamBatch
)

// The constants of the types that clients share with the broker.
const (
	InvalidRequest      = domain.InvalidRequest
	UnknownField        = domain.UnknownField
	InvalidField        = domain.InvalidField
	BatchEmpty          = domain.BatchEmpty
	BatchTooLarge       = domain.BatchTooLarge
	PayloadTooLarge     = domain.PayloadTooLarge
	HeadersTooLarge     = domain.HeadersTooLarge
	KeyTooLong          = domain.KeyTooLong
	ReceiptMalformed    = domain.ReceiptMalformed
	ChannelNotFound     = domain.ChannelNotFound
	ChannelConflict     = domain.ChannelConflict
	ChannelNotEmpty     = domain.ChannelNotEmpty
	ChannelInUse        = domain.ChannelInUse
	QueueInUse          = domain.QueueInUse
	LinkNotFound        = domain.LinkNotFound
	LinkConflict        = domain.LinkConflict
	LinkCycle           = domain.LinkCycle
	OrderLost           = domain.OrderLost
	MessageNotFound     = domain.MessageNotFound
	DeadLetterKept      = domain.DeadLetterKept
	MessageNotDead      = domain.MessageNotDead
	MessageNotWaiting   = domain.MessageNotWaiting
	Unroutable          = domain.Unroutable
	DedupConflict       = domain.DedupConflict
	ProducerRefused     = domain.ProducerRefused
	QueueFull           = domain.QueueFull
	RateExceeded        = domain.RateExceeded
	EpochChanged        = domain.EpochChanged
	WrongLog            = domain.WrongLog
	OffsetGone          = domain.OffsetGone
	OffsetAhead         = domain.OffsetAhead
	StreamIsClosed      = domain.StreamIsClosed
	SequenceConflict    = domain.SequenceConflict
	VersionConflict     = domain.VersionConflict
	EventsGone          = domain.EventsGone
	ArchiveDamaged      = domain.ArchiveDamaged
	PositionAhead       = domain.PositionAhead
	PointNotFound       = domain.PointNotFound
	PointConflict       = domain.PointConflict
	PointTaken          = domain.PointTaken
	PointMoved          = domain.PointMoved
	ConfigRefused       = domain.ConfigRefused
	RepublishNotFound   = domain.RepublishNotFound
	RepublishTaken      = domain.RepublishTaken
	CommitBehind        = domain.CommitBehind
	ProjectionNotFound  = domain.ProjectionNotFound
	RelayNotFound       = domain.RelayNotFound
	RelayConflict       = domain.RelayConflict
	MirrorNotFound      = domain.MirrorNotFound
	ScheduleNotFound    = domain.ScheduleNotFound
	UserNotFound        = domain.UserNotFound
	UserConflict        = domain.UserConflict
	TokenNotFound       = domain.TokenNotFound
	NoAdmin             = domain.NoAdmin
	ViewsRebuilding     = domain.ViewsRebuilding
	DatabaseUnavailable = domain.DatabaseUnavailable
	DiskFull            = domain.DiskFull
	DiskLow             = domain.DiskLow
	Busy                = domain.Busy
	Overloaded          = domain.Overloaded
	ShuttingDown        = domain.ShuttingDown
	MethodNotAllowed    = domain.MethodNotAllowed
	NotFound            = domain.NotFound
	Internal            = domain.Internal

	ConsumerDisconnected = domain.ConsumerDisconnected
	LeaseLost            = domain.LeaseLost
	AlreadySettled       = domain.AlreadySettled
	ReceiptUnknown       = domain.ReceiptUnknown
	FaultChanged         = domain.FaultChanged
	FaultRemoved         = domain.FaultRemoved
	FaultAdded           = domain.FaultAdded
	FaultSeal            = domain.FaultSeal
	FaultLink            = domain.FaultLink
	StartLatest          = domain.StartLatest
	StartEarliest        = domain.StartEarliest
	StartOffset          = domain.StartOffset
	StartTime            = domain.StartTime
	RetryFull            = domain.RetryFull
)

// Codes lists all codes.
func Codes() []Code { return domain.Codes() }

// NewError makes an error that belongs to no single item.
func NewError(code Code, format string, args ...any) *Error {
	return domain.NewError(code, format, args...)
}

// ParseDigest parses the result of String.
func ParseDigest(s string) (d Digest, err error) { return domain.ParseDigest(s) }

// ParseChainPoint parses the result of String.
func ParseChainPoint(s string) (ChainPoint, error) { return domain.ParseChainPoint(s) }

// ParsePosition parses the result of String. It refuses negative numbers, signs, spaces and
// leading zeros. 0 is before the first event.
func ParsePosition(s string) (Position, error) { return domain.ParsePosition(s) }

// ParseMessageID parses the result of String, as strictly as ParsePosition.
func ParseMessageID(s string) (MessageID, error) { return domain.ParseMessageID(s) }

// ParseLinkID parses the result of String, as strictly as ParsePosition.
func ParseLinkID(s string) (LinkID, error) { return domain.ParseLinkID(s) }

// ParseStreamPosition parses a stream position. It accepts only the exact form that StreamPosition.String produces.
func ParseStreamPosition(s string) (p StreamPosition, err error) {
	return domain.ParseStreamPosition(s)
}

// ParseReceipt parses the result of String.
func ParseReceipt(s string) (Receipt, error) { return domain.ParseReceipt(s) }

func init() { domain.FromDriver = FromPg }
