package httpapi

import (
	"net/http"
	"time"

	"leat/api/access"
	"leat/api/durable"
	"leat/api/internal/budget"
	"leat/api/internal/entry"
	"leat/eventstore/readbudget"
)

// durableRoutes returns the routes of the Durable Streams protocol, which has its own specification. They are not in
// the OpenAPI document, because OpenAPI cannot describe a path parameter that contains slashes, as stream names do.
func (s *server) durableRoutes() []route {
	of := func(method string, need access.Right, op operation) route {
		op.ignoresUnknownQuery = true
		return route{method, durable.Root + "{name}", need, withoutMessageHeaders(s.serveDurable), op}
	}
	routes := []route{
		of(put, access.Configure, operation{}),
		of(post, entry.Publish.Target(), operation{highTraffic: true}),
		of(get, access.Consume|access.Read, operation{id: "readDurableStream", highTraffic: true, readsMessages: true}),
		of(http.MethodHead, access.Consume|access.Read, operation{highTraffic: true}),
		of(methodDelete, access.Configure, operation{}),
		of(http.MethodOptions, access.Everyone, operation{}),
	}
	routes[len(routes)-1].handler = serveCORSPreflight
	return routes
}

func (s *server) serveDurable(c *call) error {
	if c.r.Method == post {
		if err := c.admitPublish(); err != nil {
			return err
		}
	}
	request := &durable.Request{Request: c.r, Name: c.nameParam(), Actor: c.actor}
	if c.r.Body != http.NoBody {
		var err error
		if request.Body, err = c.readBody(s.PublishBody); err != nil {
			return err
		}
	}
	if c.r.Method == put {
		if err := s.authorizeInitialContent(c, len(request.Body) > 0); err != nil {
			return err
		}
	}
	if c.r.Method != get { // writes run to completion during shutdown
		request.Request = c.r.WithContext(budget.WithAccount(c.r.Context(), &c.memoryAccount))
		return s.durable.Serve(c.w, request)
	}
	control := http.NewResponseController(c.w)
	ctx, release := s.streamingContext(c, func() {
		// A client that does not read must not delay shutdown.
		_ = control.SetWriteDeadline(time.Now().Add(finalWriteTimeout))
	})
	defer func() {
		release()
		_ = control.SetWriteDeadline(time.Time{}) // clear the deadline for the connection's next request
	}()
	request.Request = c.r.WithContext(readbudget.WithClient(ctx, c.client()))
	if err := s.durable.Serve(c.w, request); err != nil {
		return contextCauseOr(ctx, err)
	}
	return nil
}

// authorizeInitialContent checks the rights needed for the initial content of a new stream.
func (s *server) authorizeInitialContent(c *call, publishes bool) error {
	if publishes {
		if err := s.authorizeEntry(c, entry.Publish, "", c.nameParam()); err != nil {
			return err
		}
	}
	if source := durable.Source(c.r); source != "" {
		return s.authorizeEntry(c, entry.Fork, source, c.nameParam())
	}
	return nil
}
