package httpapi

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/prometheus/client_golang/prometheus"

	"leat/api"
	"leat/api/access"
	"leat/api/console"
	"leat/api/durable"
	"leat/api/internal/budget"
	"leat/api/internal/refusals"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/projections"
	"leat/projections/async"
	"leat/queries"
	"leat/replication"
)

// Messages is the part of *commands.Broker that publishes and delivers. Tests replace it, to delay
// calls.
type Messages interface {
	Publish(ctx context.Context, request commands.PublishRequest) (commands.PublishResult, error)
	Poll(ctx context.Context, request commands.PollRequest) ([]commands.Delivery, error)
	Release(ctx context.Context, request commands.SettleRequest) (commands.SettleResult, error)
}

// Readiness checks whether the broker can serve.
type Readiness interface {
	Ready(ctx context.Context) []api.Check
}

// Config holds the dependencies and settings of a server. Fields without a default are required.
type Config struct {
	Commands  *commands.Broker
	Messages  Messages // publishes and delivers messages; defaults to the Commands field
	Queries   *queries.Queries
	Points    *replication.Points
	Views     *projections.Views
	Async     *async.Service
	Readiness Readiness
	Access    *access.Guard // default: a guard that only sees changes made through this broker
	Log       *eventstore.Retention
	Head      *eventstore.Head
	// Tail reports, for the status, how the broker learns of new stream messages. Its argument is the current end
	// position of PostgreSQL's write-ahead log, or 0 if unknown. By default, the status reports LISTEN.
	Tail        func(walEnd uint64) api.Tail
	Disk        func(ctx context.Context) (api.Disk, error) // default: disk usage is unknown
	Tasks       *eventstore.Tasks                           // the broker's maintenance tasks; default: none
	Examine     func(ctx context.Context) api.Examination   // runs the checks of leat doctor; default: no findings
	Streams     api.Streams
	Closed      func(domain.ChannelID) // notifies local subscribers that a stream was closed; optional
	RabbitMQ    http.Handler           // serves RabbitMQ's management API; default: not served
	Metrics     *prometheus.Registry   // the server registers its metrics here; default: a new registry
	Hosts       []string               // host names of the broker, besides localhost and loopback addresses; see ParseHosts
	Origins     Origins                // sites whose pages may subscribe and consume; default: the broker's own host
	Heartbeat   time.Duration          // longest silence of a subscription, or of a request that accepts heartbeats; default 15 s
	Stuck       time.Duration          // timeout for a client that stops reading or sending; default 60 s
	Logger      *slog.Logger           // default slog.Default()
	LogID       domain.LogID           // which every response names; default: none
	Version     string                 // version of the broker, for the status and the document; default "dev"
	DatabaseURL string                 // URL without the password, for the status; default: none
	PublishBody int64                  // maximum size of a publish request; default 24 MiB, enough for 16 MiB in base64
	Publishing  int64                  // memory for request bodies if Budget is nil; default 96 MiB
	Budget      *budget.Pool           // memory budget for request bodies, shared with other transports; default: a private pool

	// StreamReads is the memory for pages of streams, shared with the subscriptions. Default: a private pool.
	StreamReads *readbudget.Pool

	// TakeOver lets a restored database replace its original.
	TakeOver func(ctx context.Context, actor string) (api.Takeover, error)

	// Delivered returns, for the metrics, how many messages of a stream this broker has delivered. It is optional.
	Delivered func(stream domain.ChannelID) int64
}

// maxNonPublishBodyBytes is the greatest size of all bodies except those of publishes. It is enough for 10,000
// receipts of the greatest length.
const maxNonPublishBodyBytes = 1 << 20

type server struct {
	Config
	webSockets      *ws.Server
	durable         *durable.Server
	crossOrigin     *http.CrossOriginProtection
	refusalLog      *refusals.Log
	openResponses   streamingResponses
	responseCache   responseCache
	logReads        *readbudget.Pool
	started         time.Time
	openAPIDocument func() []byte // returns the OpenAPI document
	metrics         *metrics

	startupFile atomic.Pointer[api.Configuration] // the file of ApplyOnce
}

// Handler serves the whole API.
type Handler struct {
	http.Handler
	server *server
}

// New makes a Handler.
func New(cfg Config) *Handler {
	if cfg.Logger == nil {
		cfg.Logger = slog.Default()
	}
	if cfg.Messages == nil {
		cfg.Messages = cfg.Commands
	}
	if cfg.Access == nil {
		cfg.Access = access.New(access.Config{Commands: cfg.Commands, Queries: cfg.Queries, LogID: cfg.LogID, Logger: cfg.Logger})
	}
	if cfg.Tail == nil {
		cfg.Tail = func(uint64) api.Tail { return api.Tail{Mode: "notify", Decoder: "pgoutput"} }
	}
	if cfg.Disk == nil {
		cfg.Disk = func(context.Context) (api.Disk, error) { return api.Disk{}, nil }
	}
	if cfg.Tasks == nil {
		cfg.Tasks = &eventstore.Tasks{}
	}
	if cfg.Examine == nil {
		cfg.Examine = func(context.Context) api.Examination { return api.Examination{OK: true} }
	}
	if cfg.Closed == nil {
		cfg.Closed = func(domain.ChannelID) {}
	}
	if cfg.Metrics == nil {
		cfg.Metrics = prometheus.NewRegistry()
	}
	if cfg.Version == "" {
		cfg.Version = "dev"
	}
	if cfg.PublishBody == 0 {
		cfg.PublishBody = 24 << 20
	}
	if cfg.Budget == nil {
		cfg.Budget = budget.New(cfg.Publishing)
	}
	if cfg.StreamReads == nil {
		cfg.StreamReads = readbudget.New(0)
	}
	if cfg.Heartbeat == 0 {
		cfg.Heartbeat = 15 * time.Second
	}
	if cfg.Stuck == 0 {
		cfg.Stuck = time.Minute
	}
	s := &server{Config: cfg, started: time.Now().UTC(), crossOrigin: http.NewCrossOriginProtection(), refusalLog: refusals.New(cfg.Logger)}
	s.logReads = readbudget.New(0)
	s.webSockets = ws.New(ws.Config{
		Streams: cfg.Streams, Queues: cfg.Commands, LogID: cfg.LogID, Logger: cfg.Logger, Heartbeat: cfg.Heartbeat, Stuck: cfg.Stuck, Budget: cfg.Budget,
	})
	s.durable = durable.New(durable.Config{
		Commands: cfg.Commands, Queries: cfg.Queries, Streams: cfg.Streams, Closed: cfg.Closed, LogID: cfg.LogID, Stuck: cfg.Stuck, Reads: cfg.StreamReads,
	})
	s.metrics = s.newMetrics()
	s.openAPIDocument = sync.OnceValue(func() []byte { return Document(cfg.Version) })
	return &Handler{s.middleware(s.newRouter()), s}
}

// Shutdown ends subscriptions and WebSockets, because http.Server.Shutdown does not end them. It
// returns when the last WebSocket is closed. When ctx ends, it closes the remaining ones by force.
func (h *Handler) Shutdown(ctx context.Context) error {
	h.server.metrics.gauges.stopping.Store(true)
	h.server.openResponses.stop()
	return h.server.webSockets.Shutdown(ctx)
}

// DismissWebSockets is [ws.Server.Dismiss] for the handler's WebSockets.
func (h *Handler) DismissWebSockets(cause error) (closed int) {
	return h.server.webSockets.Dismiss(cause)
}

// newRouter makes the router.
func (s *server) newRouter() *gin.Engine {
	gin.SetMode(gin.ReleaseMode)
	engine := gin.New()
	// Names may contain an escaped slash (%2F). The handlers unescape them, because gin would read
	// + as a space.
	engine.UseEscapedPath = true
	engine.UnescapePathValues = false
	engine.RedirectTrailingSlash = false
	engine.HandleMethodNotAllowed = true
	for _, r := range s.routes() {
		engine.Handle(r.method, ginPath(r.path), s.handle(r))
		if r.method == http.MethodGet {
			engine.Handle(http.MethodHead, ginPath(r.path), s.handle(r))
		}
	}
	for _, r := range s.durableRoutes() {
		engine.Handle(r.method, durable.Root+"*name", s.handle(r))
	}
	if s.RabbitMQ != nil {
		engine.Any("/api/*path", gin.WrapH(s.RabbitMQ))
	}
	engine.NoRoute(consoleMiddleware(), s.handle(route{requiredRight: access.SignedIn, handler: s.noRoute}))
	engine.NoMethod(s.streamPreflights(), s.handle(route{requiredRight: access.SignedIn, handler: s.noMethod}))
	return engine
}

// consoleMiddleware returns middleware that serves the console to browsers, and passes other requests on.
func consoleMiddleware() gin.HandlerFunc {
	pages := console.Handler()
	return func(c *gin.Context) {
		if console.Wants(c.Request) {
			requestInfoOf(c.Request).highTraffic = true
			pages.ServeHTTP(c.Writer, c.Request)
			c.Abort()
		}
	}
}

// handle makes a handler for gin from a route.
func (s *server) handle(r route) gin.HandlerFunc {
	sendsHeartbeats := r.sendsHeartbeats()
	return func(c *gin.Context) {
		info := requestInfoOf(c.Request)
		info.highTraffic = r.op.highTraffic
		info.method = r.method
		info.route = r.path
		call := &call{w: c.Writer, r: c.Request, params: c.Params, op: r.op, servedLogID: s.LogID, idleTimeout: s.Stuck, memoryAccount: s.Budget.AccountFor(r.op.inputClass)}
		defer call.memoryAccount.Close()
		call.extendReadDeadline()
		call.applySkipDamagedHeader()
		if sendsHeartbeats {
			s.offerHeartbeats(call)
		}
		if r.allowsCrossOriginRead() {
			s.setCORSHeaders(c.Writer, c.Request)
		}
		if r.op.servesWebSocket {
			if err := s.checkOrigin(c.Request); err != nil {
				s.respondWithError(call, err)
				return
			}
		}
		err := s.authorizeRequest(call, r)
		if err == nil {
			err = s.serveCached(call, r.handler)
		}
		if r.path == "" {
			markNoRoute(err)
		}
		if err != nil {
			s.recordDenial(call, r, err)
		}
		if err != nil && r.op.servesWebSocket && ws.IsUpgrade(c.Request) {
			refusal := err
			call.requiredRight = access.Everyone
			err = s.serveWebSocket(call, func(life context.Context, done func(ws.Summary)) error {
				return s.webSockets.Refuse(life, c.Writer, c.Request, refusal, done)
			})
		}
		if err != nil {
			s.respondWithError(call, err)
		}
	}
}
