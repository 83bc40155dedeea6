package heartbeat

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"

	"leat/eventstore/progress"
)

var errMalformed = errors.New("the response has a malformed frame")

// Unwrap turns a response of frames into the real one, and leaves any other alone. It waits for the real status, and closes the
// body if that fails. Each heartbeat is passed to watch, by Unwrap or by a later read of the body. A response that lacks its
// end frame fails with io.ErrUnexpectedEOF, even if a proxy has ended it properly.
func Unwrap(response *http.Response, watch func(progress.Step)) error {
	if response.Header.Get("Content-Type") != ContentType {
		return nil
	}
	body := &frameReader{Closer: response.Body, from: bufio.NewReader(response.Body), watch: watch}
	head, err := body.nextFrame()
	if err == nil && (head.Type != responseFrame || head.Status < http.StatusOK) {
		err = errMalformed
	}
	if err != nil {
		_ = body.Close() // the first error says more
		return err
	}
	response.StatusCode = head.Status
	response.Status = fmt.Sprintf("%d %s", head.Status, http.StatusText(head.Status))
	response.Header = head.Headers
	response.Body = body
	if response.ContentLength, err = strconv.ParseInt(head.Headers.Get("Content-Length"), 10, 64); err != nil {
		response.ContentLength = -1
	}
	return nil
}

// frameReader reads the real body out of the frames.
type frameReader struct {
	io.Closer

	from        *bufio.Reader
	watch       func(progress.Step)
	unreadBytes int   // of the current data frame
	err         error // io.EOF after the end frame
}

func (r *frameReader) Read(p []byte) (int, error) {
	for r.err == nil && r.unreadBytes == 0 {
		r.unreadBytes, r.err = r.nextData()
	}
	if r.err != nil {
		return 0, r.err
	}
	n, err := r.from.Read(p[:min(len(p), r.unreadBytes)])
	r.unreadBytes -= n
	r.err = unexpectedIfEOF(err)
	return n, r.err
}

// nextData returns the size of the next data frame, or io.EOF at the end frame.
func (r *frameReader) nextData() (int, error) {
	f, err := r.nextFrame()
	switch {
	case err != nil:
		return 0, err
	case f.Type == endFrame:
		_, _ = r.from.Peek(1) // net/http reuses the connection only once it has seen the end of the outer body
		return 0, io.EOF
	case f.Type != dataFrame || f.Bytes < 0:
		return 0, errMalformed
	}
	return f.Bytes, nil
}

// nextFrame returns the next frame that is not a heartbeat.
func (r *frameReader) nextFrame() (frame, error) {
	for {
		var f frame
		line, err := r.from.ReadBytes('\n')
		if err != nil {
			return f, unexpectedIfEOF(err)
		}
		if json.Unmarshal(line, &f) != nil {
			return f, errMalformed
		}
		if f.Type != heartbeatFrame {
			return f, nil
		}
		r.watch(progress.Step{Name: f.Step, Done: f.Done, Total: f.Total})
	}
}

func unexpectedIfEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
