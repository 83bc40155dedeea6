package durable

import (
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"strings"

	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/queries"
)

func (s *Server) serveHead(w http.ResponseWriter, r *Request) error {
	state, err := s.config.Queries.DurableStream(r.Context(), r.Name)
	if err != nil {
		return err
	}
	s.setMetadataHeaders(w.Header(), &state)
	w.WriteHeader(http.StatusOK)
	return nil
}

func (s *Server) serveRead(w http.ResponseWriter, r *Request) error {
	query := r.URL.Query()
	offsets := query["offset"]
	live := query.Get("live")
	if len(offsets) > 1 {
		return invalidFieldError("offset", "is given twice")
	}
	if len(offsets) == 0 {
		if live != "" {
			return invalidFieldError("offset", "is missing: live needs it")
		}
		offsets = []string{offsetBeginning}
	}
	start, err := s.parseStartOffset("offset", offsets[0])
	if err != nil {
		return err
	}
	state, err := s.config.Queries.DurableStream(r.Context(), r.Name)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", state.ContentType)
	switch live {
	case "":
		if err := s.config.Commands.Touch(r.Context(), r.Name, 0); err != nil {
			return err
		}
		err = s.servePage(w, r, &state, start)
	case "long-poll":
		err = s.serveLongPoll(w, r, &state, start)
	case "sse":
		err = s.serveSSE(w, r, &state, start)
	default:
		err = invalidFieldError("live", "must be long-poll or sse, not %.100q", live)
	}
	if hasCode(err, domain.EpochChanged) { // report a replaced stream as gone: the protocol has no other status for it
		return domain.NewError(domain.OffsetGone, "The stream %q has other messages now than when it gave the offset %s.", r.Name, offsets[0])
	}
	return err
}

// servePage responds with the available messages, without waiting.
func (s *Server) servePage(w http.ResponseWriter, r *Request, state *queries.DurableStream, start domain.Start) error {
	if start.Kind == domain.StartLatest {
		s.setOffsetHeaders(w.Header(), state, state.End, state.Closed)
		w.Header().Set(headerUpToDate, trueValue)
		s.writeBody(w, r, bodyOf(nil, state.ContentType))
		return nil
	}
	page := catchUp{server: s, stream: r.Name, isJSON: isJSON(state.ContentType), kept: s.config.Reads.Hold(readbudget.ClientOf(r.Context()))}
	defer page.kept.Release()
	if err := page.read(r.Context(), start); err != nil {
		return err
	}
	if page.epoch != state.Epoch() {
		return domain.NewError(domain.Busy, "The stream %q was declared again a moment ago.", r.Name)
	}
	whole := page.next == page.end
	closed := whole && state.Closed
	header := w.Header()
	s.setOffsetHeaders(header, state, page.next, closed)
	header.Set("Cache-Control", "private, no-cache") // there may be more at the same offset later
	if whole {
		header.Set(headerUpToDate, trueValue)
	}
	if !whole || closed {
		header.Set("Cache-Control", "private, max-age=60, stale-while-revalidate=300")
	}
	tag := `"` + s.formatOffset(state.Place(page.first)) + ":" + s.formatOffset(state.Place(page.next))
	if closed {
		tag += ":c"
	}
	if !whole { // a 304 cannot remove Stream-Up-To-Date from a cached response
		tag += ":m"
	}
	if page.erased > 0 { // change the ETag, so that caches drop erased payloads
		tag += ":e" + strconv.Itoa(page.erased)
	}
	tag += `"`
	header.Set("ETag", tag)
	if strings.Contains(r.Header.Get("If-None-Match"), tag) {
		w.WriteHeader(http.StatusNotModified)
		return nil
	}
	header.Set("Content-Length", strconv.Itoa(page.contentLength()))
	w.WriteHeader(http.StatusOK)
	_ = page.writeBody(r.Context(), w) // too late for a status: net/http breaks the connection of a short body
	return nil
}

// writeBody writes a whole response body. It ignores errors, which mean that the client has disconnected.
func (s *Server) writeBody(w http.ResponseWriter, r *Request, body []byte) {
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(http.StatusOK)
	_ = s.writeAndFlush(r.Context(), w, body)
}

// Special offsets that the protocol defines.
const (
	offsetBeginning = "-1"
	offsetNow       = "now"
)

// formatOffset encodes a stream position as a protocol offset. These offsets sort lexicographically.
func (s *Server) formatOffset(p domain.StreamPosition) string {
	return strings.TrimSuffix(fmt.Sprintf("%016d_%016d_%s", p.Epoch, p.Offset, s.config.LogID), "_")
}

// offsetPattern matches the epoch, the offset and the log. The offsets of earlier releases name no log.
var offsetPattern = regexp.MustCompile(`\A(\d{16})_(\d{16})(?:_([0-9a-f]{16}))?\z`)

// parseStartOffset parses a protocol offset. The all-zero value means offset 0 in any stream.
func (s *Server) parseStartOffset(field, name string) (domain.Start, error) {
	switch name {
	case offsetBeginning:
		return domain.Start{Kind: domain.StartEarliest}, nil
	case offsetNow:
		return domain.Start{Kind: domain.StartLatest}, nil
	}
	parts := offsetPattern.FindStringSubmatch(name)
	if parts == nil {
		return domain.Start{}, invalidFieldError(field, "must be -1, now, or an offset that the broker gave, not %.100q", name)
	}
	if err := s.config.LogID.Check("The offset", domain.LogID(parts[3])); err != nil {
		return domain.Start{}, err
	}
	epoch, _ := strconv.ParseInt(parts[1], 10, 64) // cannot fail: 16 digits fit into an int64
	offset, _ := strconv.ParseInt(parts[2], 10, 64)
	if epoch == 0 && offset != 0 {
		return domain.Start{}, invalidFieldError(field, "is no offset that the broker gave: %s", name)
	}
	return domain.Start{Kind: domain.StartOffset, Offset: domain.Offset(offset), Epoch: domain.Position(epoch)}, nil
}
