package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"maps"
	"mime"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"leat/api"
	"leat/api/internal/heartbeat"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/progress"
	"leat/eventstore/wire"
)

// Options configures a client. The zero value is valid.
type Options struct {
	// Client is the name of this client in the log, up to 255 bytes. Default: the network
	// address that the server sees.
	Client string
	// Token authenticates all requests and connections. A URL with a name and a password does the
	// same. Default: none, for a broker without users.
	Token string
	// TokenFile is the path of a file that contains the token, as an alternative to Token. The client reads it again
	// for each request and connection, so that another program can replace a token before it expires or is revoked.
	TokenFile string
	// TLS configures the default HTTP client for https: the trusted CAs and the client certificate. Default: the
	// system's CAs.
	TLS *tls.Config
	// HTTP sends the requests. By default, the client makes its own http.Client, which uses the proxy in HTTP_PROXY,
	// HTTPS_PROXY and NO_PROXY, and has TCP keep-alives but no timeout. With any client, a Publisher, Append and Replace give
	// up an attempt after 45 s without progress, and a redirect that would change the method of a request is an error.
	// If your own transport uses HTTP/2, set its HTTP2.SendPingTimeout, or other calls keep using a connection that has gone silent.
	HTTP *http.Client
	// Heartbeats asks for the heartbeats of long calls even if the transport has a ResponseHeaderTimeout, or is not an
	// *http.Transport. Such a transport gets none by default, because it would notice them: the headers of a slow or streamed
	// response then arrive within 5 s and have status 200, and the real status is in the body. Other transports always get them.
	Heartbeats bool
	// MaxConnections limits the idle connections that the default HTTP client keeps. Default: 256.
	MaxConnections int
	// NoAutoCause disables automatic causes: messages published with a handler's context no longer name the handled
	// message as their cause. See Client.Causes.
	NoAutoCause bool
}

// Client calls one server. Goroutines may use it concurrently.
//
// A call that takes long, such as Verify, gets a heartbeat from the broker every 5 s, so that no proxy takes it for idle. To show
// its progress, pass a context of [progress.With]. With a transport of your own, see Options.Heartbeats.
type Client struct {
	baseURL             *url.URL
	options             Options
	http                *http.Client
	asOf                string
	logID               domain.LogID // the log to which the IDs and offsets of requests belong, if known
	cacheMaxAge         time.Duration
	onDamagedData       func(*api.Problem)
	onWarning           func(channel, warning string)
	injectTrace         func(context.Context, map[string]string)
	declaredReplyQueues *sync.Map // the reply queues that this client has declared
	turns               *keyTurns
	credentials         brokerCredentials
}

// errNotURL does not quote the URL, which may have a password.
var errNotURL = errors.New("parse server URL: not of the form http://host:port")

// New returns a client for the server at baseURL. It does not connect yet. For a server that listens on a Unix
// socket, the URL is unix:/path.
func New(baseURL string, options Options) (*Client, error) {
	base, err := url.Parse(baseURL)
	if err != nil {
		return nil, errNotURL
	}
	socket := ""
	if base.Scheme == "unix" && base.Path != "" {
		socket = base.Path
		base = &url.URL{Scheme: "http", Host: "localhost"}
	}
	if (base.Scheme != "http" && base.Scheme != "https") || base.Host == "" {
		return nil, errNotURL
	}
	if options.MaxConnections == 0 {
		options.MaxConnections = 256
	}
	who := brokerCredentials{strings.TrimSuffix(baseURL, "/"), options.Token, options.TokenFile, options.TLS, options.HTTP}
	if options.HTTP == nil {
		options.HTTP = &http.Client{Transport: newTransport(options, socket)}
	}
	turns := &keyTurns{lines: map[entityName]*keyLine{}}
	return &Client{baseURL: base, options: options, http: options.HTTP, declaredReplyQueues: &sync.Map{}, turns: turns, credentials: who}, nil
}

// newTransport returns Go's default transport with more idle connections. The default keeps
// two for each server, so other parallel calls would each make a new connection. socket is the path of a Unix
// socket, or "".
func newTransport(options Options, socket string) *http.Transport {
	t, ok := http.DefaultTransport.(*http.Transport)
	if !ok {
		t = &http.Transport{}
	}
	t = t.Clone()
	t.MaxIdleConns = options.MaxConnections
	t.MaxIdleConnsPerHost = options.MaxConnections
	if options.TLS != nil {
		t.TLSClientConfig = options.TLS.Clone()
	}
	if socket != "" {
		t.Proxy = nil
		t.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		}
	}
	t.IdleConnTimeout = time.Minute
	t.DisableCompression = true
	pingSilentConnections(t)
	return t
}

// AsOf returns a client for point-in-time queries, at a log position or a time (RFC 3339). It supports Users, Channels,
// Channel, Messages, DeadLetters, Circuits, Message and ReadKey. The server rejects other calls.
func (c *Client) AsOf(moment string) *Client {
	past := *c
	past.asOf = moment
	return &past
}

// MaxAge returns a client that accepts cached responses about the broker's state up to the given age, at most a minute.
// Many polling clients then cost no more than one.
func (c *Client) MaxAge(age time.Duration) *Client {
	other := *c
	other.cacheMaxAge = age
	return &other
}

// SkipDamaged returns a client whose searches, traces and reconciliations go on without the damaged files of the broker's
// archive, instead of failing with archive_damaged. If a call has skipped files, it passes that problem to report. Its
// result or error may then be wrong, because it ignores the events of these files.
func (c *Client) SkipDamaged(report func(*api.Problem)) *Client {
	other := *c
	other.onDamagedData = report
	return &other
}

// URL returns the URL of the server.
func (c *Client) URL() string { return c.baseURL.String() }

// Name returns the name of this client in the log, as given in Options.Client.
func (c *Client) Name() string { return c.options.Client }

// Close closes the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// request describes one call.
type request struct {
	method             string
	path               []string // path segments, not escaped
	query              url.Values
	body               any // a wire type, or nil for no body
	rawBody            []byte
	contentType        string // content type of the raw body
	headers            http.Header
	accept             string
	extraSuccessStatus int         // an additional HTTP status that counts as success
	watch              *stallWatch // if not nil, it is told of the request's progress
}

// call sends the request and decodes the response into a T.
func call[T any](ctx context.Context, c *Client, r request) (T, error) {
	var reply T
	response, err := c.send(ctx, r)
	if err != nil {
		return reply, err
	}
	defer drainBody(response)
	if response.StatusCode == http.StatusNoContent {
		return reply, nil
	}
	if err := decodeResponse(response, &reply); err != nil {
		return reply, fmt.Errorf("read response of %s: %w", r.methodAndPath(), withoutDecoderWrapping(err))
	}
	c.reportWarnings(r, &reply)
	setMessageLogIDs(&reply, domain.LogID(response.Header.Get(api.LogHeader)))
	return reply, nil
}

func (r request) methodAndPath() string { return r.method + " /" + strings.Join(r.path, "/") }

// send sends the request. It returns an error response as an error.
func (c *Client) send(ctx context.Context, r request) (*http.Response, error) {
	body, contentType, err := r.encodeBody()
	if err != nil {
		return nil, fmt.Errorf("write body of %s: %w", r.methodAndPath(), err)
	}
	req, err := http.NewRequestWithContext(ctx, r.method, c.url(r), body)
	if err != nil {
		return nil, fmt.Errorf("make request %s: %w", r.methodAndPath(), err)
	}
	maps.Copy(req.Header, r.headers)
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	if r.accept != "" {
		req.Header.Set("Accept", r.accept)
	}
	if c.cacheMaxAge >= time.Second {
		req.Header.Set("Cache-Control", "max-age="+strconv.Itoa(int(c.cacheMaxAge.Seconds())))
	}
	if c.onDamagedData != nil {
		req.Header.Set("Leat-Skip-Damaged", "true")
	}
	if err := c.setIdentityHeaders(req.Header); err != nil {
		return nil, err
	}
	if r.watch != nil {
		r.watch.watchRequest(req)
	} else if c.acceptsHeartbeats() {
		req.Header.Set(heartbeat.Header, "true") // a watch would take heartbeats for progress
	}
	response, err := c.do(req)
	if r.method == http.MethodGet && ctx.Err() == nil && isConnectionBroken(err) {
		response, err = c.do(req) // net/http repeats a read by itself only on an idle HTTP/1 connection
	}
	if err != nil {
		return nil, fmt.Errorf("call %s: %w", r.methodAndPath(), err)
	}
	if r.watch != nil {
		response.Body = watchedBody{response.Body, r.watch}
	}
	if detail, err := strconv.Unquote(response.Header.Get("Leat-Damaged")); err == nil && c.onDamagedData != nil {
		c.onDamagedData(api.NewProblem(domain.ArchiveDamaged, detail))
	}
	if response.StatusCode >= http.StatusMultipleChoices && response.StatusCode != r.extraSuccessStatus {
		defer drainBody(response)
		return nil, decodeErrorResponse(response)
	}
	return response, nil
}

// acceptsHeartbeats reports whether requests ask for heartbeats. Unless the program allows it, they do not if its transport
// relies on real responses, for example to retry after a 503, or to give up on a broker that does not respond.
func (c *Client) acceptsHeartbeats() bool {
	transport := c.http.Transport
	if transport == nil {
		transport = http.DefaultTransport
	}
	plain, isPlain := transport.(*http.Transport)
	return c.options.Heartbeats || isPlain && plain.ResponseHeaderTimeout == 0
}

// do sends a request, and returns its response without the heartbeats, which it reports to the request's context.
func (c *Client) do(req *http.Request) (*http.Response, error) {
	cuts := cutOffExplainer{req, time.Now()}
	response, err := c.httpClient().Do(req)
	if err != nil {
		return nil, cuts.explainMissingResponse(err)
	}
	if err := heartbeat.Unwrap(response, func(step progress.Step) { progress.Report(req.Context(), step) }); err != nil {
		// Without heartbeats, Do would have failed, so the error gets the same type.
		return nil, &url.Error{Op: req.Method[:1] + strings.ToLower(req.Method[1:]), URL: req.URL.Redacted(), Err: cuts.explain(err)}
	}
	response.Body = explainedBody{response.Body, cuts}
	return response, nil
}

// isConnectionBroken reports whether the peer has closed or reset an open connection, as a proxy does with idle ones.
func isConnectionBroken(err error) bool {
	if failure, ok := errors.AsType[*net.OpError](err); ok {
		return (failure.Op == "read" || failure.Op == "write") && !failure.Timeout()
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// maxRedirects is the limit of net/http's default policy, which a CheckRedirect replaces.
const maxRedirects = 10

// httpClient returns the HTTP client, except that it follows no redirect that changes the method. After a 301, 302 or 303,
// net/http would repeat a write as a GET, whose success would pass for that of the write.
func (c *Client) httpClient() *http.Client {
	guarded := *c.http
	guarded.CheckRedirect = func(next *http.Request, via []*http.Request) (err error) {
		if c.http.CheckRedirect != nil {
			err = c.http.CheckRedirect(next, via)
		} else if len(via) >= maxRedirects {
			err = fmt.Errorf("stopped after %d redirects", maxRedirects)
		}
		if err == nil && next.Method != via[0].Method {
			return http.ErrUseLastResponse
		}
		return err
	}
	return &guarded
}

// setIdentityHeaders adds the headers that name and authenticate the client.
func (c *Client) setIdentityHeaders(header http.Header) error {
	if c.options.Client != "" {
		header.Set("Leat-Client", c.options.Client)
	}
	if c.logID != "" {
		header.Set(api.LogHeader, string(c.logID))
	}
	token := c.options.Token
	if token == "" && c.options.TokenFile != "" {
		text, err := literal.ReadFile(c.options.TokenFile)
		if err != nil {
			return fmt.Errorf("read the token: %w", err)
		}
		if token = strings.TrimSpace(string(text)); token == "" {
			return fmt.Errorf("read the token: %s is empty", c.options.TokenFile)
		}
	}
	if token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	return nil
}

func (r request) encodeBody() (io.Reader, string, error) {
	if r.contentType != "" {
		// A transport may still read the body after the call has returned, when the caller reuses its slice.
		return bytes.NewReader(bytes.Clone(r.rawBody)), r.contentType, nil
	}
	if r.body == nil {
		return http.NoBody, "", nil
	}
	data, err := api.Marshal(r.body)
	return bytes.NewReader(data), api.ContentJSON, err
}

// url escapes each segment, so that a name may contain slashes.
func (c *Client) url(r request) string {
	u := *c.baseURL
	escaped := make([]string, len(r.path))
	for i, segment := range r.path {
		escaped[i] = url.PathEscape(segment)
	}
	prefix := strings.TrimSuffix(c.baseURL.Path, "/")
	u.Path = prefix + "/" + strings.Join(r.path, "/")
	u.RawPath = strings.TrimSuffix(c.baseURL.EscapedPath(), "/") + "/" + strings.Join(escaped, "/")
	query := r.query
	if c.asOf != "" {
		query = maps.Clone(query)
		if query == nil {
			query = url.Values{}
		}
		query.Set("asOf", c.asOf)
	}
	u.RawQuery = query.Encode()
	return u.String()
}

// maxProblemBytes is the maximum number of bytes read from an error response.
const maxProblemBytes = 1 << 20

// decodeErrorResponse decodes an error response, which may come from a proxy in another format.
func decodeErrorResponse(response *http.Response) error {
	data, err := io.ReadAll(io.LimitReader(response.Body, maxProblemBytes))
	if err != nil {
		return fmt.Errorf("read error response: %w", err)
	}
	media, _, err := mime.ParseMediaType(response.Header.Get("Content-Type"))
	if err == nil && media == api.ContentProblem {
		p := &api.Problem{}
		if err := json.Unmarshal(data, p, wire.Any); err == nil && p.Code != "" {
			p.RetryAfter = retryAfter(response.Header)
			return p
		}
	}
	detail := "the server responded with " + response.Status
	if moved, err := response.Location(); err == nil {
		moved.User = nil // a relative location inherits the name and password of the request's URL
		detail += ": the new address is " + moved.String()
	}
	switch response.StatusCode {
	case http.StatusBadRequest:
		if response.Request != nil && response.Request.URL.Scheme == "http" {
			detail += ": if the server expects TLS, begin its URL with https://"
		}
	case http.StatusGatewayTimeout:
		detail += ": the request takes longer than a proxy in front of the broker allows; raise that timeout"
	case http.StatusRequestEntityTooLarge:
		detail += ": the request exceeds the size limit of a proxy in front of the broker; " +
			"raise that limit (client_max_body_size in nginx), or send less at once"
	}
	return &api.Problem{
		Title:      http.StatusText(response.StatusCode),
		Status:     response.StatusCode,
		Detail:     detail,
		RetryAfter: retryAfter(response.Header),
	}
}

// retryAfter returns the seconds of the Retry-After header, or 0 without a number.
func retryAfter(header http.Header) time.Duration {
	seconds, err := strconv.Atoi(header.Get("Retry-After"))
	if err != nil || seconds < 0 {
		return 0
	}
	return min(time.Duration(seconds)*time.Second, time.Hour)
}

// drainBody reads the rest of a response, so that the next call can use the connection. It gives
// up if the rest is long.
func drainBody(response *http.Response) {
	_, _ = io.CopyN(io.Discard, response.Body, maxProblemBytes)
	_ = response.Body.Close()
}
