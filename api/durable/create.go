package durable

import (
	"net/http"
	"time"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

// defaultContentType is the content type of a stream whose client gives none.
const defaultContentType = "application/octet-stream"

// create creates a stream. If the stream already exists, the requested settings must match its current ones.
func (s *Server) create(w http.ResponseWriter, r *Request) error {
	spec, err := s.parseStreamSpec(r)
	if err != nil {
		return err
	}
	state, err := s.config.Queries.DurableStream(r.Context(), r.Name)
	created := false
	switch {
	case hasCode(err, domain.OffsetGone):
		return domain.NewError(domain.ChannelConflict, "The stream %q was deleted, and its name is free again when its forks are deleted, too.", r.Name)
	case hasCode(err, domain.ChannelNotFound):
		if spec.Stream.Fork != nil {
			if err := s.resolveForkPoint(r, &spec); err != nil {
				return err
			}
		}
		if spec.Stream.ContentType == "" {
			spec.Stream.ContentType = defaultContentType
		}
		if spec.Messages, err = messagesOf(r, spec.Stream.ContentType); err != nil {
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
		if err := spec.checkSameSettings(&state); err != nil {
			return err
		}
	} else {
		w.Header().Set("Location", requestURL(r))
	}
	s.setMetadataHeaders(w.Header(), &state)
	w.WriteHeader(status)
	return nil
}

// setMetadataHeaders sets the stream metadata headers of a HEAD response.
func (s *Server) setMetadataHeaders(header http.Header, state *queries.DurableStream) {
	s.setOffsetHeaders(header, state, state.End, state.Closed)
	header.Set("Content-Type", state.ContentType)
	if state.DeleteAfter > 0 {
		header.Set(headerTTL, formatTTL(state.DeleteAfter))
	}
	if state.ExpiresAt != nil {
		header.Set(headerExpiresAt, state.ExpiresAt.UTC().Format(time.RFC3339Nano))
	}
}

// requestURL returns the whole URL of the request.
func requestURL(r *Request) string {
	scheme := "http"
	if r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https" {
		scheme = "https"
	}
	return scheme + "://" + r.Host + r.URL.EscapedPath()
}

// streamSpec holds the requested settings of a new stream.
type streamSpec struct {
	commands.DurableSpec
	forkPoint       domain.Start // fork point in the source stream; StartLatest is its end
	initialMessages []commands.Message
}

// parseStreamSpec parses the settings of a new stream from the request headers.
func (s *Server) parseStreamSpec(r *Request) (spec streamSpec, err error) {
	spec.DurableSpec = commands.DurableSpec{
		Name: r.Name, MaxPayload: maxPayloadBytes, Closed: closesStream(r), Stream: eventstore.DurableStream{ContentType: r.Header.Get("Content-Type")},
	}
	if !eventstore.IsLabel(spec.Stream.ContentType) { // the content type is stored with every message, so it must be a valid label
		return spec, invalidFieldError("Content-Type", eventstore.LabelRule)
	}
	ttl, expires := r.Header.Get(headerTTL), r.Header.Get(headerExpiresAt)
	switch {
	case ttl != "" && expires != "":
		return spec, invalidFieldError(headerTTL, "and %s cannot be given together", headerExpiresAt)
	case ttl != "":
		n, err := parseIntHeader(r, headerTTL)
		if err != nil || n > maxTTLSeconds {
			return spec, invalidFieldError(headerTTL, "must be a whole number of seconds from 0 to %d, not %.100q", maxTTLSeconds, ttl)
		}
		spec.DeleteAfter = new(max(time.Duration(n)*time.Second, time.Microsecond)) // 0 would mean no expiry
	case expires != "":
		at, err := time.Parse(time.RFC3339Nano, expires)
		if at = at.UTC(); err != nil || at.Year() < 1 || at.Year() > 9999 { // keep it within what PostgreSQL can parse
			return spec, invalidFieldError(headerExpiresAt, "must be a time as in RFC 3339, not %.100q", expires)
		}
		spec.Stream.ExpiresAt = &at
	}
	return spec, s.parseForkHeaders(r, &spec)
}

// maxTTLSeconds is the longest time to live of a stream, in seconds: ten years.
const maxTTLSeconds = 10 * 365 * 24 * 60 * 60

// checkSameSettings returns an error if a stream that exists has other settings.
func (spec *streamSpec) checkSameSettings(state *queries.DurableStream) error {
	differs := func(what, have, want string) error {
		return domain.NewError(domain.ChannelConflict, "The stream %q exists with %s %s, not %s.", spec.Name, what, have, want)
	}
	want, have := spec.Stream.Fork, state.Fork
	inherits := want != nil && spec.DeleteAfter == nil && spec.Stream.ExpiresAt == nil
	contentType := spec.Stream.ContentType
	if contentType == "" && want == nil {
		contentType = defaultContentType
	}
	switch {
	case contentType != "" && !sameMediaType(contentType, state.ContentType):
		return differs("the content type", state.ContentType, contentType)
	case !inherits && formatTTL(valueOrZero(spec.DeleteAfter)) != formatTTL(state.DeleteAfter):
		return differs(headerTTL, formatTTL(state.DeleteAfter), formatTTL(valueOrZero(spec.DeleteAfter)))
	case !inherits && !valueOrZero(spec.Stream.ExpiresAt).Equal(valueOrZero(state.ExpiresAt)):
		return differs(headerExpiresAt, valueOrZero(state.ExpiresAt).String(), valueOrZero(spec.Stream.ExpiresAt).String())
	case spec.Closed != state.Closed:
		return domain.NewError(domain.ChannelConflict, "The stream %q exists, and one of the two is closed.", spec.Name)
	case (want == nil) != (have == nil) || want != nil && (want.Source != have.Source || want.SubOffset != have.SubOffset ||
		spec.forkPoint.Kind != domain.StartLatest && want.Offset != have.Offset):
		return domain.NewError(domain.ChannelConflict, "The stream %q exists, and is not this fork.", spec.Name)
	}
	return nil
}

func valueOrZero[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}
