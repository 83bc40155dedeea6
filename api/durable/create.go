package durable

import (
	"net/http"
	"time"

	"leat/commands"
	"leat/eventstore"
	"leat/queries"
)

// defaultType is the content type of a stream whose client gives none.
const defaultType = "application/octet-stream"

// create creates a stream. If the stream already exists, the requested settings must match its current ones.
func (s *Server) create(w http.ResponseWriter, r *Request) error {
	spec, err := s.specOf(r)
	if err != nil {
		return err
	}
	state, err := s.config.Queries.DurableStream(r.Context(), r.Name)
	created := false
	switch {
	case isCode(err, eventstore.OffsetGone):
		return eventstore.NewError(eventstore.ChannelConflict, "The stream %q was deleted, and its name is free again when its forks are deleted, too.", r.Name)
	case isCode(err, eventstore.ChannelNotFound):
		if spec.Stream.Fork != nil {
			if err := s.fork(r, &spec); err != nil {
				return err
			}
		}
		if spec.Stream.ContentType == "" {
			spec.Stream.ContentType = defaultType
		}
		if spec.Messages, err = messagesOf(r.Body, spec.Stream.ContentType); err != nil {
			return err
		}
		spec.Messages = append(spec.initialMessages, spec.Messages...)
		if created, err = s.config.Commands.DeclareDurable(r.Context(), r.Actor, spec.DurableSpec); err != nil {
			return err
		}
		state, err = s.config.Queries.DurableStream(r.Context(), r.Name)
	}
	if err != nil {
		return err
	}
	status := http.StatusCreated
	if !created {
		status = http.StatusOK
		if err := spec.compare(&state); err != nil {
			return err
		}
	} else {
		w.Header().Set("Location", addressOf(r))
	}
	s.describe(w.Header(), &state)
	w.WriteHeader(status)
	return nil
}

// describe sets the stream metadata headers of a HEAD response.
func (s *Server) describe(header http.Header, state *queries.DurableStream) {
	s.setOffsetHeaders(header, state, state.End, state.Closed)
	header.Set("Content-Type", state.ContentType)
	if state.DeleteAfter > 0 {
		header.Set(headerTTL, seconds(state.DeleteAfter))
	}
	if state.ExpiresAt != nil {
		header.Set(headerExpiresAt, state.ExpiresAt.UTC().Format(time.RFC3339Nano))
	}
}

// addressOf returns the whole URL of the request.
func addressOf(r *Request) string {
	scheme := "http"
	if r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https" {
		scheme = "https"
	}
	return scheme + "://" + r.Host + r.URL.EscapedPath()
}

// specification holds the requested settings of a new stream.
type specification struct {
	commands.DurableSpec
	from            eventstore.Start // fork point in the source stream; StartLatest is its end
	initialMessages []commands.Message
}

// specOf parses the settings of a new stream from the request headers.
func (s *Server) specOf(r *Request) (spec specification, err error) {
	spec.DurableSpec = commands.DurableSpec{
		Name: r.Name, MaxPayload: maxPayload, Closed: closesStream(r), Stream: eventstore.DurableStream{ContentType: r.Header.Get("Content-Type")},
	}
	if !eventstore.IsLabel(spec.Stream.ContentType) { // the content type is stored with every message, so it must be a valid label
		return spec, refuse("Content-Type", eventstore.LabelRule)
	}
	ttl, expires := r.Header.Get(headerTTL), r.Header.Get(headerExpiresAt)
	switch {
	case ttl != "" && expires != "":
		return spec, refuse(headerTTL, "and %s cannot be given together", headerExpiresAt)
	case ttl != "":
		n, err := numberOf(r, headerTTL)
		if err != nil || n > maxTTL {
			return spec, refuse(headerTTL, "must be a whole number of seconds from 0 to %d, not %.100q", maxTTL, ttl)
		}
		spec.DeleteAfter = new(max(time.Duration(n)*time.Second, time.Microsecond)) // 0 would mean no expiry
	case expires != "":
		at, err := time.Parse(time.RFC3339Nano, expires)
		if at = at.UTC(); err != nil || at.Year() < 1 || at.Year() > 9999 { // keep it within what PostgreSQL can parse
			return spec, refuse(headerExpiresAt, "must be a time as in RFC 3339, not %.100q", expires)
		}
		spec.Stream.ExpiresAt = &at
	}
	return spec, s.readFork(r, &spec)
}

// maxTTL is the longest time to live of a stream, in seconds: ten years.
const maxTTL = 10 * 365 * 24 * 60 * 60

// compare returns an error if a stream that exists has other settings.
func (spec *specification) compare(state *queries.DurableStream) error {
	differs := func(what, have, want string) error {
		return eventstore.NewError(eventstore.ChannelConflict, "The stream %q exists with %s %s, not %s.", spec.Name, what, have, want)
	}
	want, have := spec.Stream.Fork, state.Fork
	inherits := want != nil && spec.DeleteAfter == nil && spec.Stream.ExpiresAt == nil
	contentType := spec.Stream.ContentType
	if contentType == "" && want == nil {
		contentType = defaultType
	}
	switch {
	case contentType != "" && !sameType(contentType, state.ContentType):
		return differs("the content type", state.ContentType, contentType)
	case !inherits && seconds(valueOr(spec.DeleteAfter)) != seconds(state.DeleteAfter):
		return differs(headerTTL, seconds(state.DeleteAfter), seconds(valueOr(spec.DeleteAfter)))
	case !inherits && !valueOr(spec.Stream.ExpiresAt).Equal(valueOr(state.ExpiresAt)):
		return differs(headerExpiresAt, valueOr(state.ExpiresAt).String(), valueOr(spec.Stream.ExpiresAt).String())
	case spec.Closed != state.Closed:
		return eventstore.NewError(eventstore.ChannelConflict, "The stream %q exists, and one of the two is closed.", spec.Name)
	case (want == nil) != (have == nil) || want != nil && (want.Source != have.Source || want.SubOffset != have.SubOffset ||
		spec.from.Kind != eventstore.StartLatest && want.Offset != have.Offset):
		return eventstore.NewError(eventstore.ChannelConflict, "The stream %q exists, and is not this fork.", spec.Name)
	}
	return nil
}

func valueOr[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}
