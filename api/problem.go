package api

import (
	"fmt"
	"maps"
	"net/http"
	"time"

	"leat/eventstore"
)

// Codes that only the HTTP API uses.
const (
	UnsupportedMediaType eventstore.Code = "unsupported_media_type" // the body has a content type that the broker does not take
	NotAcceptable        eventstore.Code = "not_acceptable"         // the broker serves none of the content types in Accept
	RequestTimeout       eventstore.Code = "request_timeout"        // the client stopped in the middle of the body
	CrossOrigin          eventstore.Code = "cross_origin"           // a page of another site makes the call
	HostNotAllowed       eventstore.Code = "host_not_allowed"       // the Host header is not a name of the broker
	Unauthenticated      eventstore.Code = "unauthenticated"        // the credentials are missing, wrong, revoked or expired
	Forbidden            eventstore.Code = "forbidden"              // the user lacks the right
	TokenExpired         eventstore.Code = "token_expired"          // the credentials expired while the connection or the request used them
	TooManyAttempts      eventstore.Code = "too_many_attempts"      // too many wrong passwords
	IssuerUnavailable    eventstore.Code = "issuer_unavailable"     // the OIDC issuer cannot be reached: retry soon
)

// ContentProblem is the content type of a Problem.
const ContentProblem = "application/problem+json"

// Problem is the body of every answer that refuses a request, as in RFC 9457. The Go client
// returns it as the error.
type Problem struct { //nolint:errname // the name is that of RFC 9457
	Type      string          `json:"type" doc:"urn:leat:problem: followed by the code"`
	Title     string          `json:"title" doc:"the same for every problem with this code"`
	Status    int             `json:"status"`
	Detail    string          `json:"detail" doc:"one sentence for people"`
	Instance  string          `json:"instance,omitempty" doc:"path of the request"`
	Code      eventstore.Code `json:"code" doc:"for programs; codes are never renamed"`
	RequestID string          `json:"requestId,omitempty" doc:"finds the request in the broker's log"`
	Uncertain bool            `json:"uncertain,omitempty" doc:"true: the broker may have carried the request out"`
	Resume    *StreamPosition `json:"resume,omitempty" doc:"streams: the place where the client can continue to read or commit"`
	// FirstPosition is set for events_gone.
	FirstPosition eventstore.Position `json:"firstPosition,omitempty" doc:"first position that is still in the log"`
	Errors        []ProblemItem       `json:"errors,omitempty" nullable:"false" doc:"the wrong fields and items, if there are any"`

	// RetryAfter is the value of the header Retry-After, if the client has read one.
	RetryAfter time.Duration `json:"-"`
}

// Error formats the code and the detail.
func (p *Problem) Error() string { return fmt.Sprintf("%s: %s", p.Code, p.Detail) }

// NewProblem makes a problem with the status and the title of its code.
func NewProblem(code eventstore.Code, detail string) *Problem {
	s := StatusOf(code)
	return &Problem{Type: "urn:leat:problem:" + string(code), Title: s.Title, Status: s.Status, Detail: detail, Code: code}
}

// CodeStatus is the HTTP status of a code, and its title.
type CodeStatus struct {
	Status int
	Title  string
}

// statuses has the HTTP status of every code.
var statuses = map[eventstore.Code]CodeStatus{
	eventstore.InvalidRequest:      {http.StatusBadRequest, "The request cannot be read"},
	eventstore.UnknownField:        {http.StatusBadRequest, "The request has an unknown field"},
	eventstore.InvalidField:        {http.StatusUnprocessableEntity, "A value is not allowed"},
	eventstore.BatchEmpty:          {http.StatusUnprocessableEntity, "The request has no items"},
	eventstore.BatchTooLarge:       {http.StatusRequestEntityTooLarge, "The request has too many items"},
	eventstore.PayloadTooLarge:     {http.StatusRequestEntityTooLarge, "The payload is too large"},
	eventstore.HeadersTooLarge:     {http.StatusUnprocessableEntity, "The headers are too large"},
	eventstore.KeyTooLong:          {http.StatusUnprocessableEntity, "The routing key is too long"},
	eventstore.ReceiptMalformed:    {http.StatusUnprocessableEntity, "This is not a receipt"},
	eventstore.ChannelNotFound:     {http.StatusNotFound, "There is no such channel"},
	eventstore.ChannelConflict:     {http.StatusConflict, "The channel exists with other settings"},
	eventstore.ChannelNotEmpty:     {http.StatusConflict, "The channel holds messages"},
	eventstore.ChannelInUse:        {http.StatusConflict, "Other queues send their dead letters to the channel"},
	eventstore.QueueInUse:          {http.StatusConflict, "The queue has another consumer"},
	eventstore.LinkNotFound:        {http.StatusNotFound, "There is no such link"},
	eventstore.LinkConflict:        {http.StatusConflict, "The link exists with other settings"},
	eventstore.LinkCycle:           {http.StatusConflict, "The link would make a cycle"},
	eventstore.OrderLost:           {http.StatusConflict, "The target keeps an order that the source does not have"},
	eventstore.MessageNotFound:     {http.StatusNotFound, "There is no such message"},
	eventstore.MessageNotDead:      {http.StatusConflict, "The message is not a dead letter"},
	eventstore.MessageNotWaiting:   {http.StatusConflict, "The message does not wait in the queue"},
	eventstore.Unroutable:          {http.StatusUnprocessableEntity, "No link takes the message"},
	eventstore.DedupConflict:       {http.StatusConflict, "The dedupId was used for other content"},
	eventstore.ProducerRefused:     {http.StatusForbidden, "The channel does not take messages of this producer"},
	eventstore.QueueFull:           {http.StatusTooManyRequests, "The queue is full"},
	eventstore.RateExceeded:        {http.StatusTooManyRequests, "The producer publishes too fast"},
	eventstore.EpochChanged:        {http.StatusConflict, "The stream has another epoch now"},
	eventstore.OffsetGone:          {http.StatusGone, "The stream no longer keeps the offset"},
	eventstore.OffsetAhead:         {http.StatusConflict, "The offset is beyond the end of the stream"},
	eventstore.StreamIsClosed:      {http.StatusConflict, "The stream is closed"},
	eventstore.SequenceConflict:    {http.StatusConflict, "The request is not the next one of its producer"},
	eventstore.EventsGone:          {http.StatusGone, "The log no longer has these events"},
	eventstore.PositionAhead:       {http.StatusConflict, "The log has not reached this position"},
	eventstore.PointNotFound:       {http.StatusNotFound, "There is no such replication point"},
	eventstore.ProjectionNotFound:  {http.StatusNotFound, "There is no such projection"},
	eventstore.PointConflict:       {http.StatusConflict, "The replication point exists with other settings"},
	eventstore.PointTaken:          {http.StatusConflict, "Another consumer reads with the replication point now"},
	eventstore.PointMoved:          {http.StatusConflict, "The replication point was reset"},
	eventstore.CommitBehind:        {http.StatusConflict, "The replication point is already past this offset"},
	eventstore.RelayNotFound:       {http.StatusNotFound, "There is no such relay"},
	eventstore.RelayConflict:       {http.StatusConflict, "The relay exists with other settings"},
	eventstore.MirrorNotFound:      {http.StatusNotFound, "There is no such mirror"},
	eventstore.ScheduleNotFound:    {http.StatusNotFound, "There is no such schedule"},
	eventstore.RepublishNotFound:   {http.StatusNotFound, "There is no such republish"},
	eventstore.RepublishTaken:      {http.StatusConflict, "Another client runs the republish now"},
	eventstore.ConfigRefused:       {http.StatusConflict, "Some changes of the configuration are impossible, so none was made"},
	eventstore.UserNotFound:        {http.StatusNotFound, "There is no such user"},
	eventstore.UserConflict:        {http.StatusConflict, "The user exists already"},
	eventstore.TokenNotFound:       {http.StatusNotFound, "There is no such token"},
	eventstore.NoAdmin:             {http.StatusConflict, "No administrator could log in any more"},
	eventstore.ViewsRebuilding:     {http.StatusServiceUnavailable, "The queue views are being rebuilt"},
	eventstore.DatabaseUnavailable: {http.StatusServiceUnavailable, "The database is not available"},
	eventstore.DiskFull:            {http.StatusServiceUnavailable, "The disk of the database is full"},
	eventstore.DiskLow:             {http.StatusServiceUnavailable, "The disk of the database is almost full"},
	eventstore.Busy:                {http.StatusServiceUnavailable, "The request would have to wait too long"},
	eventstore.Overloaded:          {http.StatusServiceUnavailable, "Too many messages wait to be stored"},
	eventstore.ShuttingDown:        {http.StatusServiceUnavailable, "The broker is shutting down"},
	eventstore.MethodNotAllowed:    {http.StatusMethodNotAllowed, "The method is not allowed here"},
	eventstore.NotFound:            {http.StatusNotFound, "There is no such resource"},
	eventstore.Internal:            {http.StatusInternalServerError, "The broker failed"},
	eventstore.LeaseLost:           {http.StatusConflict, "The lease is over"},
	eventstore.AlreadySettled:      {http.StatusConflict, "The message was settled in another way"},
	eventstore.ReceiptUnknown:      {http.StatusNotFound, "The queue never gave out this receipt"},
	UnsupportedMediaType:           {http.StatusUnsupportedMediaType, "The broker does not take this content type"},
	NotAcceptable:                  {http.StatusNotAcceptable, "The broker does not serve this content type here"},
	RequestTimeout:                 {http.StatusRequestTimeout, "The body did not come in time"},
	CrossOrigin:                    {http.StatusForbidden, "Pages of other sites may not make this call"},
	HostNotAllowed:                 {http.StatusMisdirectedRequest, "This host name is not allowed"},
	Unauthenticated:                {http.StatusUnauthorized, "The broker needs valid credentials"},
	Forbidden:                      {http.StatusForbidden, "The user may not do this"},
	TokenExpired:                   {http.StatusUnauthorized, "The credentials have expired"},
	TooManyAttempts:                {http.StatusTooManyRequests, "There were too many wrong passwords"},
	IssuerUnavailable:              {http.StatusServiceUnavailable, "The issuer of the token cannot be reached"},
}

// Codes returns all codes with their HTTP status.
func Codes() map[eventstore.Code]CodeStatus { return maps.Clone(statuses) }

// StatusOf returns the status and the title of a code. An unknown code is an error in the
// broker, and has status 500.
func StatusOf(code eventstore.Code) CodeStatus {
	if s, ok := statuses[code]; ok {
		return s
	}
	return CodeStatus{http.StatusInternalServerError, string(code)}
}
