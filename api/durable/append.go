package durable

import (
	"net/http"
	"regexp"
	"strconv"

	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

func (s *Server) append(w http.ResponseWriter, r *Request) error {
	request := commands.DurableAppend{
		Stream: r.Name, Actor: r.Actor, MaxPayload: maxPayloadBytes, Close: closesStream(r), StreamSeq: r.Header.Get(headerSeq),
	}
	if !eventstore.IsLabel(request.StreamSeq) {
		return invalidFieldError(headerSeq, eventstore.LabelRule)
	}
	if err := parseProducerHeaders(r, &request); err != nil {
		return err
	}
	state, err := s.config.Queries.DurableStream(r.Context(), r.Name)
	if err != nil {
		return err
	}
	if len(r.Body) > 0 && !state.Closed {
		switch given := r.Header.Get("Content-Type"); {
		case given == "":
			return invalidFieldError("Content-Type", "is missing: the stream has %s", state.ContentType)
		case !sameMediaType(given, state.ContentType):
			return domain.NewError(domain.ChannelConflict, "The stream has the content type %s, not %s.", state.ContentType, given)
		}
	}
	if request.Messages, err = messagesOf(r, state.ContentType); err != nil {
		return err
	}
	if len(request.Messages) == 0 && (!request.Close || len(r.Body) > 0) {
		return invalidFieldError("", "The request has no messages. Only a request with %s: true may be empty.", headerClosed)
	}
	if !request.Close && request.Producer == "" && request.StreamSeq == "" && len(request.Messages) <= strict.MaxMessages {
		return s.publish(w, r, &state, request.Messages)
	}
	return s.appendInOwnTransaction(w, r, &state, request)
}

// publish appends messages through Leat's ordinary publish command.
func (s *Server) publish(w http.ResponseWriter, r *Request, state *queries.DurableStream, messages []commands.Message) error {
	result, err := s.config.Commands.Publish(r.Context(), commands.PublishRequest{
		Channel: r.Name, Actor: r.Actor, Messages: messages, MaxPayload: maxPayloadBytes,
	})
	if hasCode(err, domain.StreamIsClosed) {
		if state, failed := s.config.Queries.DurableStream(r.Context(), r.Name); failed == nil {
			s.setOffsetHeaders(w.Header(), &state, state.End, true)
		}
	}
	if err != nil {
		return err
	}
	s.setOffsetHeaders(w.Header(), state, *result.Messages[len(messages)-1].Offset+1, false)
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// appendInOwnTransaction handles an append that an ordinary publish cannot: one with a sequence number, which prevents
// duplicates, one that closes the stream, or one with too many messages.
func (s *Server) appendInOwnTransaction(w http.ResponseWriter, r *Request, state *queries.DurableStream, request commands.DurableAppend) error {
	done, err := s.config.Commands.AppendDurable(r.Context(), request)
	header := w.Header()
	switch {
	case hasCode(err, domain.ProducerRefused) && done.Epoch > request.Epoch:
		header.Set(headerProducerEpoch, strconv.FormatInt(done.Epoch, 10))
	case hasCode(err, domain.SequenceConflict) && request.Producer != "" && request.Seq != done.Seq+1:
		header.Set(headerExpectedSeq, strconv.FormatInt(done.Seq+1, 10))
		header.Set(headerReceivedSeq, strconv.FormatInt(request.Seq, 10))
	case hasCode(err, domain.StreamIsClosed):
		s.setOffsetHeaders(header, state, done.End, true)
	}
	if err != nil {
		return err
	}
	s.setOffsetHeaders(header, state, done.End, done.Closed)
	if done.Closed && !done.Duplicate {
		s.config.Closed(done.Channel)
	}
	status := http.StatusNoContent
	if request.Producer != "" {
		header.Set(headerProducerEpoch, strconv.FormatInt(done.Epoch, 10))
		header.Set(headerProducerSeq, strconv.FormatInt(done.Seq, 10))
		if len(request.Messages) > 0 && !done.Duplicate {
			status = http.StatusOK
		}
	}
	w.WriteHeader(status)
	return nil
}

var wholeNumberPattern = regexp.MustCompile(`\A(0|[1-9][0-9]{0,15})\z`)

// maxSafeInteger is JavaScript's Number.MAX_SAFE_INTEGER.
const maxSafeInteger = 1<<53 - 1

// parseIntHeader parses a header as a non-negative integer.
func parseIntHeader(r *Request, name string) (int64, error) {
	text := r.Header.Get(name)
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || !wholeNumberPattern.MatchString(text) || n > maxSafeInteger {
		return 0, invalidFieldError(name, "must be a whole number from 0 to %d, not %.100q", maxSafeInteger, text)
	}
	return n, nil
}

// parseProducerHeaders reads the producer id, epoch and sequence headers. A request must have all three or none.
func parseProducerHeaders(r *Request, into *commands.DurableAppend) (err error) {
	given := 0
	for _, name := range []string{headerProducerID, headerProducerEpoch, headerProducerSeq} {
		if len(r.Header.Values(name)) > 0 {
			given++
		}
	}
	if given == 0 {
		return nil
	}
	into.Producer = r.Header.Get(headerProducerID)
	if given < 3 || into.Producer == "" || !eventstore.IsLabel(into.Producer) {
		return invalidFieldError(headerProducerID, "must come with %s and %s, and have 1 to %d bytes", headerProducerEpoch, headerProducerSeq, eventstore.MaxLabel)
	}
	if into.Epoch, err = parseIntHeader(r, headerProducerEpoch); err == nil {
		into.Seq, err = parseIntHeader(r, headerProducerSeq)
	}
	return err
}
