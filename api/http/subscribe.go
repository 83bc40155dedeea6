package httpapi

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"reflect"
	"strings"

	"leat/api"
	"leat/api/access"
	"leat/api/ws"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

var subscribeDoc = operation{
	id: "subscribe", summary: "Subscribe to a stream over a WebSocket, or as Server-Sent Events or NDJSON", servesWebSocket: true,
	description: subscribeDescription,
	query: []parameter{
		queryParameter[string]("from", "where to begin: earliest, latest (messages that are published from now on), an offset, or a time (RFC 3339): the first message that was published then or later. A time in the future means latest; default: earliest with a point, and latest without"),
		queryParameter[int64]("epoch", "epoch of the offset; if the stream has another epoch now, the response is epoch_changed"),
		logIDParameter,
		queryParameter[string]("point", "replication point to resume from. If it exists, from does not count. Otherwise it is created at from, except by a reconnect with handover, member, epoch and log, which gets point_not_found"),
		queryParameter[int]("partitions", "2 to 64 partitions make a consumer group, whose members share the stream by routing key. An existing point may have any multiple of this number; default 1"),
		queryParameter[string]("member", "name of the subscriber that reads with the point; a new subscriber with the same name takes over; default: a random name"),
		queryParameter[string]("reader", "reader of the last connection of this subscriber, so that it can still commit the messages that it got there"),
		queryParameter[string]("key", "pattern of routing keys: words with dots between them, where * is one word and # is any number of words; default: all messages. The members of a group must agree on it"),
		queryParameter[int]("window", "WebSocket only: how many messages may be sent and not acknowledged, 1 to 1000000; default: no limit"),
		queryParameter[int]("windowBytes", "WebSocket only: no more is sent while unacknowledged messages have this many bytes of payloads and headers; default: no limit"),
		queryParameter[bool]("handover", "WebSocket only: whether a member of a group keeps each partition that it loses until it sends a HandoverFrame. A point of one partition that such a subscription creates is single-active"),
		ticketParameter,
		queryParameter[bool]("heartbeatFrames", "whether each heartbeat of Server-Sent Events or NDJSON is a HeartbeatFrame, as over a WebSocket. Its next says where to resume after messages that do not match key"),
	},
	headers: []parameter{headerParameter[string]("Last-Event-ID", "not for WebSockets: id of the event after which to continue, instead of from and epoch; browsers send it")},
	responses: []responseSpec{
		{http.StatusSwitchingProtocols, "A WebSocket that carries frames.", nil, ""},
		{http.StatusOK, "A streaming response, in the format that Accept asks for. The default is NDJSON.", nil, ndjsonType},
		{http.StatusOK, "", nil, sseType},
	},
	webSocketFrameTypes: []reflect.Type{
		reflect.TypeFor[api.SubscribedFrame](), reflect.TypeFor[api.MessagesFrame](), reflect.TypeFor[api.HeartbeatFrame](),
		reflect.TypeFor[api.CommittedFrame](), reflect.TypeFor[api.AssignedFrame](), reflect.TypeFor[api.ErrorFrame](),
		reflect.TypeFor[api.AckFrame](), reflect.TypeFor[api.CommitFrame](), reflect.TypeFor[api.HandoverFrame](), reflect.TypeFor[api.AutoCommitFrame](),
		reflect.TypeFor[api.AcceptErasedFrame](), reflect.TypeFor[api.ErasedFrame](), reflect.TypeFor[api.AcceptTryFrame](),
	},
}

// subscribeDescription is the OpenAPI description of the subscribe protocol, beyond its parameters and schemas.
var subscribeDescription = "With Upgrade: websocket, the response is a WebSocket. Every frame is a JSON object in a text message. " +
	"The broker first sends a SubscribedFrame, and then MessagesFrames. It sends a HeartbeatFrame after 15 s without messages, and 1 s after " +
	"messages that do not match key. A CommittedFrame confirms commits, an AssignedFrame tells a member of a group its new partitions, and an " +
	"ErrorFrame reports a problem. The client sends AckFrame and CommitFrame, and may send HeartbeatFrame. After an AutoCommitFrame, its acks count as commits. " +
	"After an AcceptErasedFrame, it gets an ErasedFrame when messages in its buffer are erased. " +
	"After an AcceptTryFrame, it may get the message at which the point has stopped. " +
	"Its frames have at most 1 MiB. If the broker refuses the request, it sends an ErrorFrame and closes the connection. " +
	"Only a page of a forbidden origin gets the status 403 instead.\n\n" + describeCloseCodes() + "\n\n" +
	"With Accept: text/event-stream, the response has Server-Sent Events. Each message is an event of the type message, with the id epoch:offset. " +
	"A browser resumes after this id. If the stream has another epoch by then, the response is epoch_changed. The first event has the type " +
	"subscribed, with a SubscribedFrame; its id has the offset before the start, which may be -1. Members of a group get events of the type assigned. The last event has the type error, with a Problem.\n\n" +
	"Otherwise the response is NDJSON, with one message in each line. An empty line comes after 15 s without messages, and the last line is " +
	"{\"error\": Problem}.\n\n" +
	"With heartbeatFrames, a heartbeat is an event of the type heartbeat, or a line, with a HeartbeatFrame.\n\n" +
	"In both forms, the headers " + headerStreamEpoch + " and " + headerNextOffset + " say where the subscription begins. " +
	"It holds its replication point as a WebSocket does. POST .../points/{point}/commit moves the point, with the generation from the header " +
	headerPointGeneration + ", and with the reader from " + headerPointReader + " or, in a group, the lease of the message."

// describeCloseCodes lists the close codes of WebSockets.
func describeCloseCodes() string {
	var b strings.Builder
	b.WriteString("The broker closes a WebSocket with one of these codes, and with the code of the problem as the reason. After these codes, connect again and resume:")
	told := false
	for _, c := range api.CloseCodes() {
		if !c.Code.Reconnect() && !told {
			told = true
			b.WriteString(" After these codes, do not connect again, because the response would be the same:")
		}
		fmt.Fprintf(&b, " %d %s.", c.Code, c.Meaning)
	}
	return b.String()
}

// subscribe serves a subscription over WebSocket, SSE or NDJSON, as the Upgrade and Accept headers request.
func (s *server) subscribe(c *call) error {
	heartbeatFrames := c.query.boolean("heartbeatFrames", false)
	request, err := subscribeRequest(c)
	if err != nil {
		return err
	}
	if request.Point != "" { // needs the consume right, because it displaces the point's current reader
		if err := s.authorize(c, access.Consume, request.Stream); err != nil {
			return err
		}
		c.requiredRight = access.Consume
	}
	if ws.IsUpgrade(c.r) {
		return s.serveWebSocket(c, func(life context.Context, done func(ws.Summary)) error {
			return s.webSockets.Subscribe(life, c.w, c.r, request, done)
		})
	}
	if lostItsUpgrade(c.r) {
		return errUpgradeLost
	}
	f, err := framingOf(c.r, request.Pattern != "")
	if err != nil {
		return err
	}
	if heartbeatFrames {
		f = withHeartbeatFrames{f}
	}
	if request.Window > 0 {
		return invalidFieldError("window", "is only for WebSockets, where clients acknowledge messages")
	}
	if request.WindowBytes > 0 {
		return invalidFieldError("windowBytes", "is only for WebSockets, where clients acknowledge messages")
	}
	if request.Handover {
		return invalidFieldError("handover", "is only for WebSockets, where clients send frames")
	}
	if id := c.r.Header.Get("Last-Event-ID"); id != "" {
		if request.Start, err = startAfterEventID(id); err != nil {
			return err
		}
	}
	if c.r.Method == http.MethodHead {
		return s.serveSubscribeHead(c, f, request)
	}
	return s.streamSubscription(c, f, request)
}

var errUpgradeLost = domain.NewError(domain.InvalidRequest,
	"This WebSocket request has arrived without its Upgrade header. A proxy in front of the broker has to pass on the headers Upgrade and Connection.")

// lostItsUpgrade reports whether a request began as a WebSocket handshake. Proxies remove Upgrade by default, but keep the key.
func lostItsUpgrade(r *http.Request) bool {
	return !ws.IsUpgrade(r) && r.Header.Get("Sec-WebSocket-Key") != ""
}

// serveSubscribeHead responds to HEAD with the headers of GET. It does not subscribe, so the current reader keeps the
// replication point.
func (s *server) serveSubscribeHead(c *call, f messageFraming, request domain.SubscribeRequest) error {
	if request.Point != "" { // a point overrides the from parameter
		request.Start = domain.Start{Kind: domain.StartEarliest, Epoch: request.Start.Epoch}
	}
	if _, err := s.Queries.StreamMessages(c.ctx(), request.Stream, queries.StreamFilter{Start: request.Start, Limit: 1}); err != nil {
		return err
	}
	c.w.Header().Set("Content-Type", f.contentType())
	c.w.WriteHeader(http.StatusOK)
	return nil
}

// serveWebSocket serves a WebSocket, and logs the request when it closes. The life context is cancelled if the caller's access
// is revoked.
func (s *server) serveWebSocket(c *call, serve func(life context.Context, done func(ws.Summary)) error) error {
	log := s.deferAccessLog(c.r)
	life, release := s.Access.Hold(context.Background(), c.identity, c.requiredRight, c.channel)
	err := serve(life, func(summary ws.Summary) {
		release()
		end := summary.Reason
		if summary.Close == 0 {
			end = reasonClientClosed
		}
		log(summary.Bytes, slog.String("end", end), slog.Int64("messages", summary.Messages), slog.Int64("received", summary.Received))
	})
	if err != nil {
		release()
	}
	return err
}

// reasonClientClosed is the logged reason for a subscription that the client closed.
const reasonClientClosed = "client went"

// maxFlowControlWindow is the largest flow-control window of a subscriber, in messages.
const maxFlowControlWindow = 1_000_000

// subscribeRequest reads the parameters. They are the same for WebSockets, Server-Sent Events and
// NDJSON.
func subscribeRequest(c *call) (domain.SubscribeRequest, error) {
	q := &c.query
	request := domain.SubscribeRequest{
		Stream:     c.nameParam(),
		Point:      q.nonEmptyText("point"),
		Partitions: int(q.numberUpTo("partitions", 64)),
		Member:     q.nonEmptyText("member"),
		Pattern:    q.nonEmptyText("key"),
		Window:     int(q.numberUpTo("window", maxFlowControlWindow)),
		Actor:      c.actor,
		Handover:   q.boolean("handover", false),

		WindowBytes: int(q.numberUpTo("windowBytes", math.MaxInt32)),
	}
	if _, err := eventstore.ParsePattern(request.Pattern); err != nil {
		q.addParseError("key", err)
	}
	if !eventstore.IsLabel(request.Member) {
		q.addError("member", eventstore.LabelRule)
	}
	if reader := q.nonEmptyText("reader"); reader != "" {
		if err := request.Reader.UnmarshalText([]byte(reader)); err != nil {
			q.addError("reader", "%v", err)
		}
	}
	for _, name := range []string{"partitions", "member", "reader"} {
		if q.has(name) && request.Point == "" {
			q.addError(name, "needs a point")
		}
	}
	from := q.nonEmptyText("from")
	if from == "" && request.Point != "" {
		from = "earliest"
	}
	start, err := parseStreamStart(from, q.position("epoch"))
	if err != nil {
		return request, err
	}
	request.Start = start
	request.Reconnects = request.Handover && request.Member != "" && start.Epoch != 0 && q.has(logIDParameter.name)
	return request, q.err
}
