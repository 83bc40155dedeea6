package api

import (
	"fmt"
	"maps"
	"net/http"
	"time"

	"leat/eventstore/domain"
)

// Codes that only the HTTP API uses.
const (
	UnsupportedMediaType domain.Code = "unsupported_media_type" // the body has a content type that the broker does not take
	NotAcceptable        domain.Code = "not_acceptable"         // the broker serves none of the content types in Accept
	RequestTimeout       domain.Code = "request_timeout"        // the client stopped in the middle of the body
	CrossOrigin          domain.Code = "cross_origin"           // a cross-origin browser request
	HostNotAllowed       domain.Code = "host_not_allowed"       // the Host header is not a name of the broker
	Unauthenticated      domain.Code = "unauthenticated"        // the credentials are missing, wrong, revoked or expired
	Forbidden            domain.Code = "forbidden"              // the user lacks the right
	TokenExpired         domain.Code = "token_expired"          // the credentials expired while the connection or the request used them
	TooManyAttempts      domain.Code = "too_many_attempts"      // too many wrong passwords
	IssuerUnavailable    domain.Code = "issuer_unavailable"     // the OIDC issuer cannot be reached: retry soon
)

// ContentProblem is the content type of a Problem.
const ContentProblem = "application/problem+json"

// Problem is the body of every error response, as in RFC 9457. The Go client returns it as the error.
type Problem struct { //nolint:errname // the name is that of RFC 9457
	Type      string          `json:"type" doc:"urn:leat:problem: followed by the code"`
	Title     string          `json:"title" doc:"the same for every problem with this code"`
	Status    int             `json:"status"`
	Detail    string          `json:"detail" doc:"human-readable explanation"`
	Instance  string          `json:"instance,omitempty" doc:"path of the request"`
	Code      domain.Code     `json:"code" doc:"machine-readable; codes are never renamed"`
	RequestID string          `json:"requestId,omitempty" doc:"finds the request in the broker's log"`
	Uncertain bool            `json:"uncertain,omitempty" doc:"true: the request may have taken effect"`
	Resume    *StreamPosition `json:"resume,omitempty" doc:"streams: the place where the client can continue to read or commit"`
	// FirstPosition is set for events_gone.
	FirstPosition domain.Position `json:"firstPosition,omitempty" doc:"first position that is still in the log"`
	Errors        []ProblemItem   `json:"errors,omitempty" nullable:"false" doc:"the invalid fields and items, if any"`

	// RetryAfter is the value of the header Retry-After, if the client has read one.
	RetryAfter time.Duration `json:"-"`

	Current *KeyVersion   `json:"current,omitempty" doc:"version_conflict: the key and its current version"`
	Acked   *SettleResult `json:"acked,omitempty" doc:"a poll that failed after its acks took effect: their result"`
	Subcode string        `json:"subcode,omitempty" doc:"tells apart some errors that share a code, such as gap for events_gone"`
}

// Error formats the code and the detail. A response that is not the broker's has no code.
func (p *Problem) Error() string {
	if p.Code == "" {
		return p.Detail
	}
	return fmt.Sprintf("%s: %s", p.Code, p.Detail)
}

// NewProblem makes a problem with the status and the title of its code.
func NewProblem(code domain.Code, detail string) *Problem {
	s := StatusOf(code)
	return &Problem{Type: "urn:leat:problem:" + string(code), Title: s.Title, Status: s.Status, Detail: detail, Code: code}
}

// CodeStatus is the HTTP status of a code, and its title.
type CodeStatus struct {
	Status int
	Title  string
}

// statusByCode has the HTTP status of every code.
var statusByCode = map[domain.Code]CodeStatus{
	domain.InvalidRequest:      {http.StatusBadRequest, "The request is malformed"},
	domain.UnknownField:        {http.StatusBadRequest, "The request has an unknown field"},
	domain.InvalidField:        {http.StatusUnprocessableEntity, "A value is not allowed"},
	domain.BatchEmpty:          {http.StatusUnprocessableEntity, "The request has no items"},
	domain.BatchTooLarge:       {http.StatusRequestEntityTooLarge, "The request has too many items"},
	domain.PayloadTooLarge:     {http.StatusRequestEntityTooLarge, "The payload is too large"},
	domain.HeadersTooLarge:     {http.StatusUnprocessableEntity, "The headers are too large"},
	domain.KeyTooLong:          {http.StatusUnprocessableEntity, "The routing key is too long"},
	domain.ReceiptMalformed:    {http.StatusUnprocessableEntity, "The receipt is malformed"},
	domain.ChannelNotFound:     {http.StatusNotFound, "There is no such channel"},
	domain.ChannelConflict:     {http.StatusConflict, "The channel exists with other settings"},
	domain.ChannelNotEmpty:     {http.StatusConflict, "The channel holds messages"},
	domain.ChannelInUse:        {http.StatusConflict, "The channel is in use"},
	domain.QueueInUse:          {http.StatusConflict, "The queue has another consumer"},
	domain.LinkNotFound:        {http.StatusNotFound, "There is no such link"},
	domain.LinkConflict:        {http.StatusConflict, "The link exists with other settings"},
	domain.LinkCycle:           {http.StatusConflict, "The link would make a cycle"},
	domain.WouldOvertake:       {http.StatusConflict, "The message would overtake earlier dead letters of its key"},
	domain.WouldExpire:         {http.StatusConflict, "The key would end on an older message, because its newest would expire"},
	domain.OrderLost:           {http.StatusConflict, "The target requires an ordering that the source lacks"},
	domain.MessageNotFound:     {http.StatusNotFound, "There is no such message"},
	domain.DeadLetterKept:      {http.StatusConflict, "Another queue has kept the dead letter"},
	domain.MessageNotDead:      {http.StatusConflict, "The message is not a dead letter"},
	domain.MessageNotWaiting:   {http.StatusConflict, "The message is neither ready nor delayed"},
	domain.Unroutable:          {http.StatusUnprocessableEntity, "The message is unroutable"},
	domain.DedupConflict:       {http.StatusConflict, "The dedupId was used for other content"},
	domain.ProducerRefused:     {http.StatusForbidden, "The channel does not take messages of this producer"},
	domain.QueueFull:           {http.StatusTooManyRequests, "The queue is full"},
	domain.RateExceeded:        {http.StatusTooManyRequests, "The publish rate limit is exceeded"},
	domain.EpochChanged:        {http.StatusConflict, "The stream's epoch has changed"},
	domain.WrongLog:            {http.StatusConflict, "The request belongs to another log"},
	domain.OffsetGone:          {http.StatusGone, "The stream no longer keeps the offset"},
	domain.OffsetAhead:         {http.StatusConflict, "The offset is beyond the end of the stream"},
	domain.StreamIsClosed:      {http.StatusConflict, "The stream is closed"},
	domain.SequenceConflict:    {http.StatusConflict, "The producer's request is out of sequence"},
	domain.VersionConflict:     {http.StatusConflict, "The routing key is not at the expected version"},
	domain.EventsGone:          {http.StatusGone, "The log no longer has these events"},
	domain.ArchiveDamaged:      {http.StatusConflict, "A file of the archive is missing or damaged"},
	domain.PositionAhead:       {http.StatusConflict, "The log has not reached this position"},
	domain.PointNotFound:       {http.StatusNotFound, "There is no such replication point"},
	domain.ProjectionNotFound:  {http.StatusNotFound, "There is no such projection"},
	domain.PointConflict:       {http.StatusConflict, "The replication point exists with other settings"},
	domain.PointTaken:          {http.StatusConflict, "Another consumer has taken over the replication point"},
	domain.PointMoved:          {http.StatusConflict, "The replication point has moved"},
	domain.CommitBehind:        {http.StatusConflict, "The replication point is already past this offset"},
	domain.RelayNotFound:       {http.StatusNotFound, "There is no such relay"},
	domain.RelayConflict:       {http.StatusConflict, "The relay exists with other settings"},
	domain.MirrorNotFound:      {http.StatusNotFound, "There is no such mirror"},
	domain.ScheduleNotFound:    {http.StatusNotFound, "There is no such schedule"},
	domain.RepublishNotFound:   {http.StatusNotFound, "There is no such republish"},
	domain.RepublishTaken:      {http.StatusConflict, "Another client has taken over the republish"},
	domain.ConfigRefused:       {http.StatusConflict, "Some changes of the configuration are impossible, so none was made"},
	domain.UserNotFound:        {http.StatusNotFound, "There is no such user"},
	domain.UserConflict:        {http.StatusConflict, "The user exists already"},
	domain.TokenNotFound:       {http.StatusNotFound, "There is no such token"},
	domain.NoAdmin:             {http.StatusConflict, "The change would lock out every administrator"},
	domain.ViewsRebuilding:     {http.StatusServiceUnavailable, "The queue views are being rebuilt"},
	domain.DatabaseUnavailable: {http.StatusServiceUnavailable, "The database is not available"},
	domain.DiskFull:            {http.StatusServiceUnavailable, "The disk of the database is full"},
	domain.DiskLow:             {http.StatusServiceUnavailable, "The disk of the database is almost full"},
	domain.Busy:                {http.StatusServiceUnavailable, "The request would have to wait too long"},
	domain.Overloaded:          {http.StatusServiceUnavailable, "The broker is overloaded"},
	domain.ShuttingDown:        {http.StatusServiceUnavailable, "The broker is shutting down"},
	domain.MethodNotAllowed:    {http.StatusMethodNotAllowed, "The method is not allowed here"},
	domain.NotFound:            {http.StatusNotFound, "There is no such resource"},
	domain.Internal:            {http.StatusInternalServerError, "The broker failed"},
	domain.LeaseLost:           {http.StatusConflict, "The lease has ended"},
	domain.AlreadySettled:      {http.StatusConflict, "The message was settled in another way"},
	domain.ReceiptUnknown:      {http.StatusNotFound, "The queue never issued this receipt"},
	UnsupportedMediaType:       {http.StatusUnsupportedMediaType, "The content type is not supported"},
	NotAcceptable:              {http.StatusNotAcceptable, "The broker does not serve this content type here"},
	RequestTimeout:             {http.StatusRequestTimeout, "Reading the request body timed out"},
	CrossOrigin:                {http.StatusForbidden, "The cross-origin request is not allowed"},
	HostNotAllowed:             {http.StatusMisdirectedRequest, "This host name is not allowed"},
	Unauthenticated:            {http.StatusUnauthorized, "Authentication is required"},
	Forbidden:                  {http.StatusForbidden, "Permission is denied"},
	TokenExpired:               {http.StatusUnauthorized, "The credentials have expired"},
	TooManyAttempts:            {http.StatusTooManyRequests, "There were too many failed login attempts"},
	IssuerUnavailable:          {http.StatusServiceUnavailable, "The issuer of the token cannot be reached"},

	domain.ConsumerDisconnected: {http.StatusConflict, "An operator has disconnected the consumer"},
}

// Codes returns all codes with their HTTP status.
func Codes() map[domain.Code]CodeStatus { return maps.Clone(statusByCode) }

// StatusOf returns the status and the title of a code. An unknown code is an error in the
// broker, and has status 500.
func StatusOf(code domain.Code) CodeStatus {
	if s, ok := statusByCode[code]; ok {
		return s
	}
	return CodeStatus{http.StatusInternalServerError, string(code)}
}
