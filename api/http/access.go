package httpapi

import (
	"context"
	"errors"
	"strings"

	"leat/api"
	"leat/api/access"
	"leat/api/durable"
	"leat/eventstore/domain"
)

// ticketParameter is for requests of browsers that cannot set headers.
var ticketParameter = queryParameter[string]("ticket", "for browsers, which cannot set headers here: a ticket of POST /v1/tickets")

// authorizeRequest authenticates the caller of a route, reads the parameters that all routes have, and checks the right.
func (s *server) authorizeRequest(c *call, r route) (err error) {
	if c.query, err = readQuery(c.r.URL.RawQuery, c.op); err != nil {
		return err
	}
	if r.requiredRight&access.Everyone == 0 {
		if c.identity, err = s.Access.Identify(c.r, c.query.text(ticketParameter.name)); err != nil {
			return err
		}
		requestInfoOf(c.r).user = c.identity.User
	}
	if err := c.checkLogID(); err != nil {
		return err
	}
	client, err := clientNameOf(c.r)
	if err != nil {
		return err
	}
	if c.actor, err = c.actorFor("Leat-Client", client); err != nil {
		return err
	}
	c.requiredRight = r.requiredRight
	c.channel = r.channel(c)
	if err := s.Access.Check(c.identity, c.requiredRight, c.channel); err != nil || !r.op.readsMessages {
		return err
	}
	return s.auditRead(c, 0, c.channel)
}

// channel returns the channel that a request is about: from its path or its query. "" stands for all channels.
func (r route) channel(c *call) string {
	if strings.HasPrefix(r.path, durable.Root) {
		return c.nameParam()
	}
	for _, noun := range confusableSegments {
		if strings.HasPrefix(r.path, "/v1/"+noun+"/{name}") {
			return c.nameParam()
		}
	}
	return c.query.text("channel")
}

// authorize checks that the caller has one of the rights on each of the channels. Handlers call it for channels
// that are not in the path.
func (s *server) authorize(c *call, need access.Right, channels ...string) error {
	for _, channel := range channels {
		if err := s.Access.Check(c.identity, need, channel); err != nil {
			c.channel = channel
			return err
		}
		if c.watchRight != nil {
			c.watchRight(need, channel)
		}
	}
	return nil
}

// authorizeHidingNames checks the caller's rights on channels that were looked up, not named in the request. The error omits
// their names, so that the caller cannot learn them by trying ids.
func (s *server) authorizeHidingNames(c *call, need access.Right, channels ...string) error {
	err := s.authorize(c, need, channels...)
	if errors.Is(err, &domain.Error{Code: api.Forbidden}) {
		return domain.NewError(api.Forbidden, "The user %s needs the right %s on another channel; the access.denied event in the log names it.",
			c.identity.User, need)
	}
	return err
}

// recordDenial records an authentication or authorization failure in the event log.
func (s *server) recordDenial(c *call, r route, err error) {
	hasCertificate := c.r.TLS != nil && len(c.r.TLS.PeerCertificates) > 0
	if r.op.id == getSessionDoc.id && c.r.Header.Get("Authorization") == "" && !hasCertificate {
		return // a browser asks whether it has to log in
	}
	s.Access.Note(c.r, err, c.identity, c.actor, access.Denied{Route: strings.TrimSpace(r.method + " " + r.path), Channel: c.channel})
}

// streamingContext returns the context for a streaming response. At shutdown, or when the caller's access is revoked, the
// context is cancelled and hurry is called.
func (s *server) streamingContext(c *call, hurry func()) (context.Context, func()) {
	held, end := s.Access.Hold(c.ctx(), c.identity, c.requiredRight, c.channel)
	hurried := make(chan struct{})
	stop := context.AfterFunc(held, func() {
		defer close(hurried)
		hurry()
	})
	ctx, forget := s.openResponses.register(held, hurry)
	return ctx, func() {
		if !stop() {
			<-hurried // wait for the cancellation callback: it must not use the ResponseWriter after the request
		}
		forget()
		end()
	}
}

// consumerActor returns the actor name under which a consumer's events are recorded. If name is empty, it is the caller's
// own.
func (c *call) consumerActor(name string) (string, error) {
	if name == "" {
		return c.actor, nil
	}
	return c.actorFor("consumer", name)
}
